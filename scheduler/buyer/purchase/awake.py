"""Tells for how long this process has run without a break, so that its own sleep is never taken for another's silence.

A stopped process sees its monotonic clock jump. Under a closed lid that may stand still, and the wall clock jumps.
"""

from __future__ import annotations

import trio

from ....protocol.limits.deal import ALIVE_INTERVAL_S, SUSPENDED_S
from ....protocol.ports.machine import Clock


class AwakeClock:
    """Right only while `run` is running."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._since_s = trio.current_time()
        self._ticked = self._since_s, clock.unix_ms() / 1_000
        self.interruptions = 0

    async def run(self) -> None:
        """Until cancelled."""
        while True:
            await trio.sleep(ALIVE_INTERVAL_S)
            self._tick()

    @property
    def awake_s(self) -> float:
        """Seconds since the last interruption."""
        self._tick()
        return trio.current_time() - self._since_s

    def interrupt(self) -> None:
        """Count from now: the process was asleep, or offline."""
        self._since_s = trio.current_time()
        self.interruptions += 1

    async def sleep(self, seconds: float) -> None:
        """Return after so many seconds without an interruption."""
        began_s = trio.current_time()
        while (left_s := seconds - min(self.awake_s, trio.current_time() - began_s)) > 1e-3:  # noqa: ASYNC110
            await trio.sleep(left_s)

    def _tick(self) -> None:
        before = self._ticked
        self._ticked = (trio.current_time(), self._clock.unix_ms() / 1_000)
        if max(now - then for now, then in zip(self._ticked, before, strict=True)) > ALIVE_INTERVAL_S + SUSPENDED_S:
            self.interrupt()
