"""The time per step counts steps, and nothing else."""

import pytest
import trio

from cyxnode.protocol.ports.compute import BatchDone
from cyxnode.scheduler.contract.step_timer import StepTimer
from cyxnode.scheduler.worker.training.metering import WorkMeter


def run_process(timer, first_step, durations_s):
    """Report steps as a new process does, and return the timer's seconds per step after each."""
    timer.restart()
    results = []
    for count in range(1, len(durations_s) + 1):
        elapsed_ms = 1_000 * sum(durations_s[:count])
        timer.add(BatchDone(first_step + count, 0, (), 1_000 * elapsed_ms // count, 0, elapsed_ms=elapsed_ms))
        results.append(timer.step_time_us / 1e6)
    return results


def test_the_slow_first_step_after_a_claim_does_not_count():
    timer = StepTimer()
    assert run_process(timer, 0, [13] * 5) + run_process(timer, 5, [45, 13, 13]) == [13] * 8


def test_a_night_of_sleep_does_not_count():
    assert run_process(StepTimer(), 0, [13, 13, 28_800, 13]) == [13] * 4


def test_unequal_steps_and_a_lasting_slowdown_count():
    assert run_process(StepTimer(), 0, [9, 2, 2, 20])[-1] == 8
    assert run_process(StepTimer(), 0, [13] * 100 + [130] * 64)[-1] == 130


def test_an_evaluation_does_not_count():
    timer = StepTimer()
    run_process(timer, 0, [13, 13])
    timer.add(BatchDone(2, 0, (), 13_000_000, 0, validation_micro=(1,), elapsed_ms=46_000))
    timer.add(BatchDone(3, 0, (), 19_666_666, 0, elapsed_ms=59_000))
    assert timer.step_time_us == 13_000_000


async def test_sleep_is_not_reported_as_compute_time(autojump_clock):
    meter = WorkMeter(tuple)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(meter.run)
        await trio.sleep(101)
        autojump_clock.jump(28_800)
        await trio.sleep(99)
        nursery.cancel_scope.cancel()
    assert meter.report(None, None, {}).compute_time_ms == pytest.approx(200_000, abs=15_000)
