"""A juror whose GPU is paused or full verifies later, and the worker keeps its deposit."""

from dataclasses import replace

import pytest
import trio

from cyxnode.executor.inprocess.simulated import SimulatedCompute
from cyxnode.protocol.contract.instructions import Claim
from cyxnode.protocol.contract.pools import ProgramPool
from cyxnode.protocol.errors import DeviceBusy
from cyxnode.protocol.limits import deal as limits
from cyxnode.scheduler.juror.capacity import JudgingCapacity
from cyxnode.scheduler.worker.network_kinds import MEMBER_MARKET
from support.market.deal_world import HOUR, PAY, UNITS, open_deals


class GamingPc(SimulatedCompute):
    """A GPU on which a verification takes a minute, and fails if other programs have taken the memory."""

    spare_mb = 12_000
    cpu_mb = 0
    is_full = False
    processes = 0

    @property
    def slots(self):
        slot = replace(super().slots[0], kind="cuda", name="gpu0", vram_mb=0 if self.is_full else self.spare_mb)
        return (replace(slot, judging_mb=12_000, spare_judging_mb=self.spare_mb, cpu_judging_mb=self.cpu_mb),)

    async def judge(self, *arguments):
        self.processes += 1
        try:
            await trio.sleep(60 if self.spare_mb else 10 * HOUR)
            if not self.slots[0].vram_mb:
                raise DeviceBusy("out of memory")
            return await super().judge(*arguments)
        finally:
            self.processes -= 1


def pause(juror, is_taken):
    slots = {"gpu0": "paused"} if is_taken else {}
    juror.node.pause(slots, slots)


def play(juror, is_taken):
    juror.compute.spare_mb = 0 if is_taken else 12_000


def run_own_job(juror, is_taken):
    juror.compute.is_full = is_taken


async def start_judging(world):
    world["worker"].node.worker.rules = MEMBER_MARKET
    deal = await world.start(min_jury=1, follow=False, judging_slots=2_000)
    await trio.sleep(UNITS + 30)
    assert world["juror0"].compute.processes == 1
    return deal


@pytest.mark.slow
@pytest.mark.parametrize("take_gpu", [pause, play, run_own_job])
@pytest.mark.parametrize("jurors", [1, 2])
async def test_a_claim_waits_beyond_its_judging_time_for_a_taken_gpu(autojump_clock, take_gpu, jurors):
    async with open_deals(jurors, GamingPc) as world:
        juror = world["juror0"]
        deal = await start_judging(world)
        take_gpu(juror, True)
        await trio.sleep(0.1)
        assert juror.compute.processes == (take_gpu is not pause)
        await trio.sleep(HOUR / 2)
        assert deal.contract.paid_units == 0
        assert juror.node.juror.needs_device() == (take_gpu is run_own_job)
        take_gpu(juror, False)
        assert (await deal.closed()).paid_units == UNITS
        assert (len(world.sent(Claim)), world.gains("worker")) == (1, (PAY,))


async def test_a_juror_cannot_postpone_a_claim_for_ever(autojump_clock, monkeypatch):
    monkeypatch.setattr("cyxnode.scheduler.contract.jury_times.MemberJuryTimes.postponed_max_s", HOUR / 2)
    async with open_deals(2, GamingPc) as world:
        deal = await start_judging(world)
        pause(world["juror0"], True)
        assert (await deal.closed()).paid_units == UNITS
        assert len(world.sent(Claim)) == 2


@pytest.mark.parametrize("take_gpu", [pause, play])
async def test_no_claim_is_made_while_the_only_juror_has_no_gpu(autojump_clock, take_gpu):
    async with open_deals(1, GamingPc) as world:
        take_gpu(world["juror0"], True)
        await trio.sleep(limits.CAPABILITY_CHECK_S)
        deal = await world.start(min_jury=1, follow=False)
        await trio.sleep(300)
        assert not world.sent(Claim)
        take_gpu(world["juror0"], False)
        assert (await deal.closed()).paid_units == UNITS


@pytest.mark.slow
async def test_a_cpu_that_is_too_slow_leaves_the_verdict_to_the_gpu(autojump_clock):
    async with open_deals(1, GamingPc) as world:
        world["juror0"].compute.cpu_mb = 8_000
        play(world["juror0"], True)
        deal = await start_judging(world)
        await trio.sleep(HOUR / 2)
        play(world["juror0"], False)
        assert (await deal.closed()).paid_units == UNITS
        assert len(world.sent(Claim)) == 1


def test_the_cpu_replaces_a_taken_gpu_only_in_the_standard_pools():
    machine = GamingPc()
    machine.spare_mb = 3_000
    machine.cpu_mb = 8_000
    capacity = JudgingCapacity(machine)
    pools = ProgramPool("float32").id, ProgramPool("float32", large=True).id, b"a language model"
    assert [capacity.memory_mb(pool) for pool in pools] == [8_000, 3_000, 12_000]
    capacity.set_paused(["gpu0"])
    assert [capacity.memory_mb(pool) for pool in pools] == [8_000, 0, 0]
