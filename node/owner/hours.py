"""The hours of the day in which a node may work, by the local clock."""

from __future__ import annotations

import math
import re
import time
from dataclasses import dataclass
from functools import lru_cache
from itertools import count

from ...protocol.errors import LocalError

_DAY_MINUTES = 24 * 60
_TIME = r"\s*([0-9]{1,2})(?::([0-9]{2}))?\s*"


@dataclass(frozen=True, slots=True)
class Hours:
    """A daily time range in minutes after local midnight. `end` is exclusive, and may fall on the next day."""

    start: int
    end: int

    def __str__(self) -> str:
        return "-".join(f"{minute // 60:02}:{minute % 60:02}" for minute in (self.start, self.end))

    def contains(self, unix_s: float) -> bool:
        local = time.localtime(unix_s)
        minute = 60 * local.tm_hour + local.tm_min
        return self.start <= minute < self.end if self.start < self.end else not self.end <= minute < self.start

    def seconds_left(self, unix_s: float) -> float:
        """Return the seconds until the range ends, or 0 outside of it.

        Stepping through the clock minute by minute keeps this correct when daylight saving time begins or ends.
        """
        first = int(unix_s // 60)
        minutes = range(first, first + 2 * _DAY_MINUTES)
        return next((max(0.0, 60 * minute - unix_s) for minute in minutes if not self.contains(60 * minute)), math.inf)

    @lru_cache(maxsize=1_024)  # noqa: B019 (the instances are few and small)
    def period(self, unix_minute: int) -> tuple[int, float]:
        """Return the Unix times in seconds of the first working minute from this one on, and of that range's end."""
        begin_s = next(60 * minute for minute in count(unix_minute) if self.contains(60 * minute))
        return begin_s, begin_s + self.seconds_left(begin_s)


def parse_hours(text: str) -> Hours:
    """Parse a range such as `22-7` or `22:30-07:00`. Raises LocalError if it is invalid or empty."""
    fix = "write START-END by the 24-hour clock, as in 22-7 or 22:30-07:00"
    match = re.fullmatch(f"{_TIME}-{_TIME}", text)
    if match is None:
        raise LocalError(f"{text!r} is not a range of hours", field="hours", fix=fix)
    times = [(int(match[group]), int(match[group + 1] or 0)) for group in (1, 3)]
    for hour, minute in times:
        if minute > 59 or 60 * hour + minute > _DAY_MINUTES:
            raise LocalError(f"{hour}:{minute:02} is not a time of day", field="hours", fix=fix)
    start, end = (60 * hour + minute for hour, minute in times)
    if start == end or (start, end) == (_DAY_MINUTES, 0):
        fix = "leave out --hours to work all day, or stop work with `cyxnode pause`"
        raise LocalError(f"{text!r} starts and ends at the same time", field="hours", fix=fix)
    return Hours(start % _DAY_MINUTES, end)
