"""Smooths the memory that other programs leave a juror, because each change of its registration is a transaction."""

from __future__ import annotations

from dataclasses import dataclass

from ...protocol.limits.shared import MICRO

STEP_BYTES = 250 * MICRO
RISE_MIN_BYTES = 2 * STEP_BYTES
RISE_AFTER_S = 60.0  # A game that loads its next level frees memory for less time than this.


@dataclass(slots=True)
class SpareMemory:
    """An amount of memory that falls with the first low reading, and rises only after a clear and lasting gain."""

    limit_bytes: int
    _steady_bytes: int | None = None
    _rising_since_s: float | None = None
    _rising_to_bytes: int = 0

    @property
    def steady_bytes(self) -> int:
        return self.limit_bytes if self._steady_bytes is None else self._steady_bytes

    def record(self, spare_bytes: int, now_s: float) -> None:
        """Take a reading into account. `now_s` is the time on a monotonic clock."""
        level = self.limit_bytes if spare_bytes >= self.limit_bytes else spare_bytes - spare_bytes % STEP_BYTES
        if level <= self.steady_bytes or level < min(self.limit_bytes, self.steady_bytes + RISE_MIN_BYTES):
            self._steady_bytes = min(level, self.steady_bytes)
            self._rising_since_s = None
        elif self._rising_since_s is None:
            self._rising_since_s = now_s
            self._rising_to_bytes = level
        else:
            self._rising_to_bytes = min(level, self._rising_to_bytes)
            if now_s - self._rising_since_s >= RISE_AFTER_S:
                self._steady_bytes = self._rising_to_bytes
                self._rising_since_s = None
