"""Runs trio on a clock that jumps to the next deadline whenever all tasks wait.

Most task switches of a simulation are the ends of sleeps. trio ends a sleep by cancelling it, which takes a cancel
scope and an exception. During a run, `trio.sleep` and `trio.sleep_until` therefore use timers of the clock instead,
which wake the same tasks in the same pass of the scheduler at a fraction of the cost.
"""

from __future__ import annotations

import gc
import heapq
import math
import operator
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import count
from typing import Any, TypeVar

import trio
import trio._core._run as trio_run
from trio.lowlevel import Abort, Task

T = TypeVar("T")
GC_THRESHOLDS = (20_000, 20, 50)
"""A run has many long-lived objects and few cycles, so collecting less often saves a tenth of its time."""

_trio_sleep = trio.sleep
_trio_sleep_until = trio.sleep_until


class _Timer:
    """A sleeping task, or None once its sleep has been cancelled."""

    __slots__ = ("task",)

    def __init__(self, task: Task) -> None:
        self.task: Task | None = task

    def abort(self, raise_cancel: object) -> Abort:
        self.task = None
        return Abort.SUCCEEDED


class _JumpingClock(trio.abc.Clock):
    """Virtual time, with the timers of the sleeping tasks."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self._timers: list[tuple[float, int, _Timer]] = []
        self._sequence = count()

    def start_clock(self) -> None:
        """Do nothing, since every run begins at 0."""

    def current_time(self) -> float:
        return self.now_s

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Jump to trio's next deadline or to an earlier timer. trio calls this only when no task can run."""
        if trio_run.GLOBAL_RUN_CONTEXT.runner.entry_queue.size():
            return 0.0  # A thread has finished or a generator is to be closed, which takes no time.
        timers = self._timers
        while timers and timers[0][2].task is None:
            heapq.heappop(timers)
        if timers and timers[0][0] < deadline:
            deadline = timers[0][0]
        if deadline == math.inf:
            return math.inf
        if deadline > self.now_s:
            self.now_s = deadline
        while timers and timers[0][0] <= deadline:
            if (task := heapq.heappop(timers)[2].task) is not None:
                trio.lowlevel.reschedule(task)
        return 0.0

    def sleep(self, seconds: float) -> Awaitable[None]:
        return self.sleep_until(self.now_s + seconds) if seconds > 0 else _trio_sleep(seconds)

    async def sleep_until(self, deadline: float) -> None:
        if not self.now_s < deadline < math.inf:
            return await _trio_sleep_until(deadline)
        task = trio.lowlevel.current_task()
        timer = _Timer(task)
        heapq.heappush(self._timers, (deadline, next(self._sequence), timer))
        await trio.lowlevel.wait_task_rescheduled(timer.abort)
        _raise_if_cancelled(task)  # As in trio, a timeout at the same moment wins.


def _raise_if_cancelled(task: Any) -> None:
    """Raise Cancelled in the running task if it is cancelled. `checkpoint_if_cancelled` would let others run first."""
    task._abort_func = operator.call  # trio passes it a function that raises the exception.
    try:
        task._attempt_delivery_of_any_pending_cancel()
    finally:
        task._abort_func = None


def run_in_virtual_time(
    seed: int, main: Callable[[], Awaitable[T]], instruments: Sequence[trio.abc.Instrument] = ()
) -> T:
    """Run `main` in virtual time, with an order of tasks that follows from `seed`.

    No other thread may run trio meanwhile.
    """
    trio_run._ALLOW_DETERMINISTIC_SCHEDULING = True  # type: ignore[misc]
    trio_run._r.seed(seed)
    clock = _JumpingClock()
    # Time is read millions of times, and this needs no frame.
    clock.current_time = partial(getattr, clock, "now_s")  # type: ignore[method-assign]
    with ExitStack() as stack:
        for name in ("sleep", "sleep_until"):
            stack.callback(setattr, trio, name, getattr(trio, name))
            setattr(trio, name, getattr(clock, name))
        stack.callback(gc.set_threshold, *gc.get_threshold())
        gc.set_threshold(*GC_THRESHOLDS)
        return trio.run(main, clock=clock, instruments=instruments)
