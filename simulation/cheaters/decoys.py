"""The treasury's operator, who looks who looks: it orders false work from a node of its own, through purses that nobody
knows.

Its node is like any other, and does what others order; only what its owner orders is false.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from random import Random

import trio

from ...executor.inprocess.simulated import Lies, SimulatedCompute, SimulatedWork
from ...protocol.errors import LocalError
from ...protocol.order import encode_order
from ...protocol.ports.compute import Order
from ..plan import WARM_UP_S, machine
from ..world.desk import simulated_wish
from ..world.world import BALANCE, Peer, World, stake_of

TREASURY = "treasury"  # what the operator's node, purses and the treasury itself are called together
TRIES = 5
FIRST_ORDER = 1_000_000  # of its orders; those of others are numbered from 0


@dataclass
class TwoFacedCompute(SimulatedCompute):
    """A machine that works falsely at orders in `ours`."""

    ours: set[bytes] = field(default_factory=set)
    faces: list[SimulatedCompute] = field(default_factory=list)

    @asynccontextmanager
    async def work(self, order: Order) -> AsyncIterator[SimulatedWork]:
        """See the port."""
        await trio.lowlevel.checkpoint()
        if order.encoded in self.ours:
            self.faces.append(replace(self, lies=Lies(false_share=1.0), worked_s=0.0))
        yield SimulatedWork(self.faces[-1] if order.encoded in self.ours else self, order)


@dataclass
class Treasury:
    """The operator. Its `worker` has its buyers and the treasury's purse as friends."""

    world: World
    worker: Peer
    compute: TwoFacedCompute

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
        self.compute.worked_s += sum(face.worked_s for face in self.compute.faces)

    async def _order(self, number: int, at_s: float) -> None:
        """Through a purse that was never seen before."""
        await trio.sleep_until(at_s)
        buyer = self.world.new_peer(f"{TREASURY} buyer{number}", micro_cyx=BALANCE)
        self.worker.friends.append(buyer.node_id)
        await self.world.open_requester(buyer, lambda news: None)
        assert buyer.service is not None
        wish = simulated_wish(self.world.plan, FIRST_ORDER + number)
        self.compute.ours.add(encode_order(wish.order))
        for _ in range(TRIES):  # its node also works for others, and is busy then
            try:
                ended = await buyer.service.set_decoy(wish, self.worker.node_id)
            except LocalError:  # a split network shows it no node
                continue
            if ended is not None:
                self.world.trace.event("decoy", f"{ended.state.name} {len(ended.right)}")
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
    made = worker.compute
    compute = TwoFacedCompute(
        unit_s=made.unit_s, judge_s=made.judge_s, memory_mb=made.memory_mb, hardware=made.hardware
    )
    worker.compute, worker.cheat = compute, TREASURY
    world.peers.append(worker)
    return Treasury(world, worker, compute)
