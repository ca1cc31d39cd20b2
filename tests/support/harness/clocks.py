"""Clocks with which a test's outcome does not depend on how busy the machine is.

- Virtual time (`autojump_clock`) jumps to the next deadline whenever all tasks wait, and stands still while a thread
  works. trio runs ready tasks in a random order, which is seeded, so that a failure repeats. To look for races, try
  other orders with `make test-quick ARGS="--task-seed 7"`.
- Idle time is used in `tests/network`, where peers on real sockets share one thread. It passes while the event loop
  waits and hardly at all while it works, so one peer's computation does not use up another's timeouts.
"""

import math
import sys
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

REAL_SOCKETS = Path(__file__).parents[2] / "network"
BUSY_WEIGHT = 0.1  # above zero, so that a task that never waits still meets its deadline


@dataclass
class ManualClock:
    """A clock that the test advances by setting `now_ms`."""

    now_ms: int = 0

    def unix_ms(self) -> int:
        return self.now_ms

    def monotonic_ms(self) -> int:
        return self.now_ms


class IdleClock(trio.abc.Clock, trio.abc.Instrument):
    """A clock that advances while the event loop waits, and hardly at all while it works.

    Peers on real sockets in one process share one thread. On a real clock, one peer's work, or a wait for the CPU,
    would use up the timeouts of all others.
    """

    def __init__(self):
        self._waited_s = time.monotonic()
        self._waiting = None

    def start_clock(self):
        trio.lowlevel.add_instrument(self)

    def current_time(self):
        return self._waited_s + BUSY_WEIGHT * time.thread_time()

    def deadline_to_sleep_time(self, deadline):
        return deadline - self.current_time()

    def before_io_wait(self, timeout):
        self._waiting = time.monotonic()

    def after_io_wait(self, timeout):
        self._waited_s += min(time.monotonic() - self._waiting, timeout)


@pytest.fixture
def autojump_clock():
    """pytest-trio's virtual clock, but read without asking the real one, since it moves only when it jumps."""
    clock = MockClock(autojump_threshold=0)
    clock.current_time = partial(getattr, clock, "_virtual_base")
    return clock


def run_on_idle_clock(test, clock, instruments):
    return trio.run(test, clock=clock or IdleClock(), instruments=instruments)


def pytest_addoption(parser):
    parser.addoption("--task-seed", type=int, default=0, help="seed of the order in which trio runs ready tasks")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    for item in items:
        if item.path.parent == REAL_SOCKETS and item.get_closest_marker("trio"):
            # pytest-trio obeys the first marker that names a runner, and has added one of its own.
            item.add_marker(pytest.mark.trio(run=run_on_idle_clock), append=False)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    """Seed the order of trio's tasks, so that a test in virtual time does the same on every run."""
    trio._core._run._r.seed(item.config.getoption("--task-seed"))


pytest_runtest_call = pytest_runtest_setup  # a shared fixture advances the generator only for its first test


@pytest.fixture(autouse=True, scope="session")
def threads_take_no_virtual_time():
    """Stop a mock clock while a thread of the product, or a file operation, is running.

    The clock jumps whenever all tasks wait. It would otherwise skip more timeouts the slower the machine is.
    """
    run_sync = trio.to_thread.run_sync
    thresholds = []  # the clock's own threshold, once for each running thread

    async def run_with_stopped_clock(clock, *arguments, **options):
        thresholds.append(thresholds[0] if thresholds else clock.autojump_threshold)
        clock.autojump_threshold = math.inf
        try:
            return await run_sync(*arguments, **options)
        finally:
            threshold = thresholds.pop()
            if not thresholds:
                clock.autojump_threshold = threshold

    async def run_for_caller(caller, *arguments, **options):
        clock = trio.lowlevel.current_clock()
        is_awaited = caller.startswith(("cyxnode.", "trio._path")) and not options.get("abandon_on_cancel")
        if isinstance(clock, MockClock) and is_awaited:
            return await run_with_stopped_clock(clock, *arguments, **options)
        return await run_sync(*arguments, **options)

    def run_in_thread(*arguments, **options):
        return run_for_caller(sys._getframe(1).f_globals["__name__"], *arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(trio.to_thread, "run_sync", run_in_thread)
        patch.setattr(trio._path, "run_sync", run_in_thread)
        yield
