"""Jurors and a worker whose states are slow to rebuild and dear to send, in virtual time."""

from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import pytest
import trio

from cyxnode.executor.inprocess.simulated import SimulatedCompute, SimulatedWork
from cyxnode.protocol.contract.accounts import State
from cyxnode.protocol.limits.verification import SHOWS_UNTHROTTLED
from cyxnode.protocol.tree import Part
from cyxnode.scheduler.deal import states
from cyxnode.scheduler.deal.showing import waiting_s
from deal_world import PRICE, gains, open_deals

PAID = (PRICE * 9 // 10,)


class SlowWork(SimulatedWork):
    async def show(self, leaf, part, slices=b""):
        self.compute.shown[leaf, part] += 1
        await trio.sleep(1 if part is Part.GRADIENT else self.compute.show_s)  # a gradient takes one step
        return await super().show(leaf, part, slices)


@dataclass
class Slow(SimulatedCompute):
    show_s: float = 0.0
    shown: Counter = field(default_factory=Counter)

    @asynccontextmanager
    async def work(self, order):
        await trio.lowlevel.checkpoint()
        yield SlowWork(self, order)


@pytest.fixture
def large(monkeypatch):
    monkeypatch.setattr(states, "PASSED_ON_FROM_BYTES", 0)


def start(world):
    contract, order = world.start("buyer", "worker")
    world.begin("worker", contract, order)
    world.follow("buyer", contract, order)
    return contract


async def test_jurors_wait_for_states_that_take_minutes_and_the_worker_sends_each_once(autojump_clock, large):
    worker = Slow(show_s=45)
    async with open_deals(3, worker=worker) as world:
        await world.ended(start(world).job, within_s=900)
        assert gains(world, "worker") == PAID
    assert set(worker.shown.values()) == {1}


async def test_a_juror_that_stalls_the_others_costs_the_worker_nothing(autojump_clock, large, monkeypatch):
    pass_on, stalling = states.ClaimStates.pass_on, []

    async def stall(self, *asked):
        stalling.append(self)
        if self is stalling[0]:
            await trio.sleep_forever()
        return await pass_on(self, *asked)

    monkeypatch.setattr(states.ClaimStates, "pass_on", stall)
    async with open_deals(3, worker=Slow(show_s=45)) as world:
        await world.ended(start(world).job, within_s=1_800)
        assert stalling and gains(world, "worker") == PAID


async def test_keepalives_hold_a_juror_no_longer_than_its_fee_pays(autojump_clock):
    async with open_deals(3, worker=Slow(show_s=10**6)) as world:
        contract = start(world)
        await trio.sleep(waiting_s(contract.terms) + 100)
        looks = [look for actor in world.actors.values() if actor.juror for look in actor.juror.judgements.values()]
        assert len(looks) == 3 and all(look.upload.missed and not look.signed for look in looks)
        assert world.chain.program.contracts[contract.job].state is State.CLAIMED


async def test_one_peer_cannot_keep_a_worker_replaying(autojump_clock):
    endless = {f"juror{number}": SimulatedCompute(judge_s=10**6) for number in range(3)}
    worker = Slow()
    async with open_deals(3, worker=worker, **endless) as world:
        contract = start(world)
        await trio.sleep(120)
        work = world.actors["worker"].worker.works[contract.job]
        hostile, honest = world.id("juror0"), world.id("juror1")
        worker.show_s = 1

        async def seconds(asker, count):
            began = trio.current_time()
            assert all([await work.show_to(asker, turn % 5, Part.WEIGHTS, b"") for turn in range(count)])
            return round(trio.current_time() - began)

        assert await seconds(hostile, SHOWS_UNTHROTTLED + 1) == SHOWS_UNTHROTTLED + 1
        assert await seconds(hostile, 10) == 40
        assert await seconds(honest, 10) == 10
