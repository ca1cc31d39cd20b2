"""The simulator's own timers wake the same tasks, in the same order, as trio's sleeps on trio's mock clock."""

from __future__ import annotations

from random import Random

import pytest
import trio
import trio._core._run as trio_run
import trio.testing

from cyxnode.simulation.world.virtual_time import run_in_virtual_time


async def race_sleeps_and_timeouts() -> list[tuple[float, int, bool]]:
    """Return how each sleep ended. Many end just when their timeout does, or when another task cancels them."""
    rng = Random(0)
    endings = []
    scopes = dict[int, trio.CancelScope]()

    async def sleeper(number: int) -> None:
        for _ in range(15):
            with trio.move_on_after(rng.choice((0.5, 1, 9))) as scopes[number]:
                await trio.sleep(rng.choice((0, 0.5, 1)))
                await trio.sleep_until(trio.current_time() + rng.choice((-1, 0.5)))
            endings.append((trio.current_time(), number, scopes[number].cancelled_caught))
            if rng.random() < 0.3:
                rng.choice(list(scopes.values())).cancel()

    async with trio.open_nursery() as nursery:
        for number in range(6):
            nursery.start_soon(sleeper, number)
    return endings


@pytest.mark.parametrize("seed", range(3))
def test_sleeps_end_as_in_trio(seed: int) -> None:
    endings = run_in_virtual_time(seed, race_sleeps_and_timeouts)
    trio_run._r.seed(seed)
    assert endings == trio.run(race_sleeps_and_timeouts, clock=trio.testing.MockClock(autojump_threshold=0))
    assert {was_cancelled for _, _, was_cancelled in endings} == {True, False}


def test_work_from_outside_the_scheduler_runs_before_time_passes() -> None:
    async def main() -> list[float]:
        times = list[float]()
        trio.lowlevel.current_trio_token().run_sync_soon(lambda: times.append(trio.current_time()))
        await trio.sleep(60)
        await trio.sleep(60)
        return times

    assert run_in_virtual_time(0, main) == [0]


def test_trio_is_restored_after_a_failed_run() -> None:
    functions = trio.sleep, trio.sleep_until

    async def sleep_backwards() -> None:
        await trio.sleep(-1)

    with pytest.raises(ValueError, match="non-negative"):
        run_in_virtual_time(0, sleep_backwards)
    assert (trio.sleep, trio.sleep_until) == functions
