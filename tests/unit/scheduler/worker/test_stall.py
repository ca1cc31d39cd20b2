"""In a group, a job whose process freezes is restarted from its checkpoint, and a slow one is not lost."""

import trio

from cyxnode.executor.inprocess.simulated import SimulatedWork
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


async def test_a_step_that_always_takes_long_ends_after_one_restart(autojump_clock, monkeypatch):
    held_sessions = hold_up(monkeypatch, 1_000, 10_000 * STEP_S, times=9)
    async with open_group() as (group, _):
        job = await group.detach(sample_request(2_000))
        await until(lambda: job.contract.closed, timeout_s=3_600)
        assert (job.contract.paid_units, len(held_sessions)) == (2_000, 2)
