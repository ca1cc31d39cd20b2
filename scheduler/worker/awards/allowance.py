"""A daily allowance of bytes for work that nobody pays for."""

from __future__ import annotations

from dataclasses import dataclass

import trio

DAY_S = 86_400


@dataclass(slots=True)
class DailyAllowance:
    """A budget that refills evenly over a day. It may be overdrawn, so that begun work can finish."""

    bytes_per_day: int
    _spent_bytes: float = 0.0
    _spent_at_s: float = 0.0

    @property
    def is_exhausted(self) -> bool:
        self.spend(0)
        return self._spent_bytes >= self.bytes_per_day

    def spend(self, count: int) -> None:
        """Take bytes from the budget. A negative count returns them."""
        now_s = trio.current_time()
        refilled_bytes = self.bytes_per_day * (now_s - self._spent_at_s) / DAY_S
        self._spent_bytes = max(0.0, self._spent_bytes - refilled_bytes) + count
        self._spent_at_s = now_s
