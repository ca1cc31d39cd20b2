"""Simulates the treasury's operator, who audits jurors with decoys (forced errors).

The operator orders invalid work from its own node, using fresh keys. That node works honestly for all other buyers.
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

TREASURY = "treasury"
"""The profit category that covers the treasury, its operator's node and the keys that order decoys."""
ATTEMPTS_MAX = 5
FIRST_ORDER = 1_000_000
"""The job number of the first decoy. Ordinary jobs are numbered from 0."""


@dataclass
class Treasury:
    """The treasury's operator. The gains of the treasury and of the decoy buyers are attributed to `worker`."""

    world: World
    worker: Peer

    async def run(self) -> None:
        """Order all decoys of the plan, and return when their contracts have ended.

        They start at seeded times in the first half of the run, so that they do not prolong it.
        """
        plan = self.world.plan
        rng = Random(f"{plan.seed}/decoys")
        self.worker.other_keys.append((await self.world.ledger(self.worker.key).config()).treasury)
        async with trio.open_nursery() as nursery:
            for number in range(decoy_count(self.world)):
                at_s = WARM_UP_S + rng.random() * max(1.0, plan.minutes * 30 - WARM_UP_S)
                nursery.start_soon(self._order, number, at_s)

    async def _order(self, number: int, at_s: float) -> None:
        """Order one decoy at time `at_s`, from a key that jurors have never seen."""
        await trio.sleep_until(at_s)
        buyer = self.world.new_peer(f"{TREASURY} buyer{number}", micro_cyx=BALANCE)
        self.worker.other_keys.append(buyer.node_id)
        await self.world.open_requester(buyer, lambda event: None)
        assert buyer.service is not None
        request = simulated_request(self.world.plan, FIRST_ORDER + number)
        self.worker.compute.decoys.add(encode_order(request.order))
        for _ in range(ATTEMPTS_MAX):  # The operator's node may be busy with another buyer's job.
            try:
                outcome = await buyer.service.set_decoy(request, self.worker.node_id)
            except CyxError:  # During a network partition the buyer may see no nodes.
                continue
            if isinstance(outcome, DecoyReport):
                self.world.trace.event("decoy", f"approved by {len(outcome.approved)} of {len(outcome.opinions)}")
                return


def decoy_count(world: World) -> int:
    """Return the number of decoys in the world's plan."""
    plan = world.plan
    return plan.jobs // plan.decoys if plan.decoys else 0


def add_treasury(world: World) -> Treasury | None:
    """Add the operator's node to the world and return the operator, or None if the plan has no decoys."""
    if not decoy_count(world):
        return None
    operator_machine = machine(world.plan, len(world.peers))
    worker = world.new_peer(TREASURY, operator_machine, micro_cyx=stake_of(operator_machine))
    worker.cheat = TREASURY
    world.peers.append(worker)
    return Treasury(world, worker)
