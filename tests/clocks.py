"""Clocks with which a test's outcome does not depend on how busy the machine is."""

import math
import sys
import time
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

REAL_SOCKETS = Path(__file__).parent / "network"
BUSY_WEIGHT = 0.1  # above zero, so that a task that never waits still meets its deadline


class IdleClock(trio.abc.Clock, trio.abc.Instrument):
    """For peers on real sockets in one process. They share one thread, so one's work, or a wait for the CPU, would
    use up the timeouts of all others. Time passes while the event loop waits, and hardly at all while it works."""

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


def run_on_idle_clock(test, clock, instruments):
    return trio.run(test, clock=clock or IdleClock(), instruments=instruments)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    for item in items:
        if item.path.parent == REAL_SOCKETS and item.get_closest_marker("trio"):
            item.add_marker(pytest.mark.trio(run=run_on_idle_clock))


@pytest.fixture(autouse=True)
def threads_take_no_virtual_time(request, monkeypatch):
    """A clock that jumps whenever all tasks wait would jump past a thread that writes a file, by however many timeouts
    the machine is slow. So it stands still until the product's threads are done."""
    if "autojump_clock" not in request.fixturenames:
        return
    run_sync, running = trio.to_thread.run_sync, []

    async def with_the_clock_stopped(clock, *arguments, **named):
        running.append(running[0] if running else clock.autojump_threshold)
        clock.autojump_threshold = math.inf
        try:
            return await run_sync(*arguments, **named)
        finally:
            threshold = running.pop()
            if not running:
                clock.autojump_threshold = threshold

    def run_in_thread(*arguments, **named):
        clock, caller = trio.lowlevel.current_clock(), sys._getframe(1).f_globals["__name__"]
        if isinstance(clock, MockClock) and caller.startswith("cyxnode.") and not named.get("abandon_on_cancel"):
            return with_the_clock_stopped(clock, *arguments, **named)
        return run_sync(*arguments, **named)

    monkeypatch.setattr(trio.to_thread, "run_sync", run_in_thread)
