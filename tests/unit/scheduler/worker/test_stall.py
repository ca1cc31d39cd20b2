"""A job whose process freezes is restarted from its checkpoint, and a slow one is not lost."""

import trio

from cyxnode.executor.inprocess.simulated import SimulatedWork
from cyxnode.protocol.limits.verification import STALL_TIMES
from cyxnode.scheduler.worker.training.runner import InstalmentRunner
from cyxnode.scheduler.worker.training.stall import wait_for_stall
from support.market.group_world import STEP_S, open_group, until
from support.market.node_world import sample_request


def hold_up(monkeypatch, step, seconds, *, times):
    """Make the first `times` processes that get beyond `step` stand still there for `seconds`."""
    compute = SimulatedWork._compute
    held_sessions = []

    async def held_compute(session, units, done_count):
        if done_count <= step < done_count + units and len(held_sessions) < times:
            held_sessions.append(session)
            await trio.sleep(seconds)
        return await compute(session, units, done_count)

    monkeypatch.setattr(SimulatedWork, "_compute", held_compute)
    return held_sessions


async def test_a_frozen_job_is_reported_and_goes_on_within_minutes(autojump_clock, monkeypatch):
    hold_up(monkeypatch, 1_000, 86_400, times=1)
    async with open_group() as (group, _):
        job = await group.detach(sample_request(2_000))
        result = await job.result()
        assert result.result == job.weights_at(2_000)
        # The simulated process reports every 15 s.
        assert any("has made no new step for 300 s" in getattr(event, "detail", "") for event in group.events)
        tasks = [event.detail for event in group.events if getattr(event, "name", "") == "worker"]
        assert any(task.startswith("no new step for a while") for task in tasks)


async def test_a_step_that_always_takes_long_ends_after_one_restart(autojump_clock, monkeypatch):
    held_sessions = hold_up(monkeypatch, 1_000, 10_000 * STEP_S, times=9)
    async with open_group() as (group, _):
        job = await group.detach(sample_request(2_000))
        await until(lambda: job.contract.closed, timeout_s=3_600)
        assert (job.contract.paid_units, len(held_sessions)) == (2_000, 2)


async def test_a_freeze_after_the_first_report_is_measured_against_the_time_until_that_report(autojump_clock):
    with trio.fail_after(3_600):
        assert await wait_for_stall(lambda: 7 if trio.current_time() >= 60 else 0, patience=1) == STALL_TIMES * 60


async def test_a_job_that_saves_its_result_slowly_has_not_stalled(autojump_clock, monkeypatch):
    work = InstalmentRunner.work

    async def work_and_save_slowly(runner, instalment, report):
        done = await work(runner, instalment, report)
        if instalment.done + done.units == 2_000:
            await trio.sleep(400)
        return done

    monkeypatch.setattr(InstalmentRunner, "work", work_and_save_slowly)
    async with open_group() as (group, _):
        job = await group.detach(sample_request(2_000))
        assert (await job.result()).result == job.weights_at(2_000)
        assert not any("no new step" in getattr(event, "detail", "") for event in group.events)
