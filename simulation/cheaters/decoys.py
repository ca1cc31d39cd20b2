"""The treasury's operator, who audits jurors: it orders invalid work from its own node, through unknown purses.

That node does honestly what others order.
"""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

import trio

from ...protocol.errors import CyxError
from ...protocol.order import encode_order
from ...scheduler.buyer.service import DecoyReport
from ..plan import WARM_UP_S, machine
from ..world.buyers import simulated_request
from ..world.world import BALANCE, Peer, World, stake_of

TREASURY = "treasury"  # what the operator's node, purses and the treasury itself are called together
TRIES = 5
FIRST_ORDER = 1_000_000  # of its orders; those of others are numbered from 0


@dataclass
class Treasury:
    """The operator. Its `worker` has its buyers and the treasury's purse as friends."""

    world: World
    worker: Peer

    async def run(self) -> None:
        """All decoys of the plan, at moments of its first half that follow from the seed, so that no world has to wait
        for them; returns when their contracts have ended."""
        plan = self.world.plan
        rng = Random(f"{plan.seed}/decoys")
        self.worker.friends.append((await self.world.ledger(self.worker.key).config()).treasury)
        async with trio.open_nursery() as nursery:
            for number in range(decoys(self.world)):
                at_s = WARM_UP_S + rng.random() * max(1.0, plan.minutes * 30 - WARM_UP_S)
                nursery.start_soon(self._order, number, at_s)

    async def _order(self, number: int, at_s: float) -> None:
        """Through a purse that was never seen before."""
        await trio.sleep_until(at_s)
        buyer = self.world.new_peer(f"{TREASURY} buyer{number}", micro_cyx=BALANCE)
        self.worker.friends.append(buyer.node_id)
        await self.world.open_requester(buyer, lambda news: None)
        assert buyer.service is not None
        request = simulated_request(self.world.plan, FIRST_ORDER + number)
        self.worker.compute.decoys.add(encode_order(request.order))
        for _ in range(TRIES):  # its node also works for others, and is busy then
            try:
                ended = await buyer.service.set_decoy(request, self.worker.node_id)
            except CyxError:  # a split network shows it no node
                continue
            if isinstance(ended, DecoyReport):
                self.world.trace.event("decoy", f"approved by {len(ended.approved)} of {len(ended.opinions)}")
                return


def decoys(world: World) -> int:
    """How many the plan has."""
    plan = world.plan
    return plan.jobs // plan.decoys if plan.decoys else 0


def add_treasury(world: World) -> Treasury | None:
    """The operator's node is one more; none where the plan has no decoys."""
    if not decoys(world):
        return None
    own = machine(world.plan, len(world.peers))
    worker = world.new_peer(TREASURY, own, micro_cyx=stake_of(own))
    worker.cheat = TREASURY
    world.peers.append(worker)
    return Treasury(world, worker)
