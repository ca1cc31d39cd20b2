"""A process that computes for one buyer, and hangs or is that buyer's by now, costs no other contract anything."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

import structlog
import trio
from trio.testing import MockClock

from cyxnode.executor.inprocess.simulated import SimulatedCompute, SimulatedWork
from cyxnode.protocol.errors import ExecutionFailed
from cyxnode.protocol.ports.compute import Order
from cyxnode.protocol.tree import Part, ShownState
from deal_world import PRICE, gains, open_deals


class NeverShown(SimulatedWork):
    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState:
        await trio.sleep_forever()
        raise AssertionError


@dataclass
class FirstHangs(SimulatedCompute):
    """It says that it is alive, and never shows what it has done."""

    first: bytes = b""

    @asynccontextmanager
    async def work(self, order: Order) -> AsyncIterator[SimulatedWork]:
        await trio.lowlevel.checkpoint()
        self.first = self.first or order.encoded
        yield (NeverShown if order.encoded == self.first else SimulatedWork)(self, order)


async def test_jurors_see_the_claims_beside_one_that_is_never_shown(autojump_clock: MockClock) -> None:
    async with open_deals(worker=FirstHangs()) as world:
        for within_s in 300, 3_600:
            contract, order = world.start("buyer", "worker")
            world.begin("worker", contract, order)
            world.follow("buyer", contract, order)
            with trio.move_on_after(within_s) as patience:
                await world.ended(contract.job)
        assert not patience.cancelled_caught
        assert gains(world, "worker") == (PRICE * 9 // 10,)


class Dead(SimulatedWork):
    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState:
        await trio.sleep(1)
        raise ExecutionFailed("the worker process was ended by SIGKILL")


@dataclass
class FirstDies(SimulatedCompute):
    """Its first session made room for another, and cannot show anything any more."""

    died: bool = False

    @asynccontextmanager
    async def work(self, order: Order) -> AsyncIterator[SimulatedWork]:
        await trio.lowlevel.checkpoint()
        kind, self.died = SimulatedWork if self.died else Dead, True
        yield kind(self, order)


async def test_what_a_dead_session_cannot_show_is_computed_again(autojump_clock: MockClock) -> None:
    with structlog.testing.capture_logs() as logs:
        async with open_deals(worker=FirstDies()) as world:
            job, _ = await world.deal()
            await world.ended(job, within_s=3_600)
            assert gains(world, "worker") == (PRICE * 9 // 10,)
    assert not [log for log in logs if log["log_level"] == "error"]
