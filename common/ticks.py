"""Lets the polling loops of a process share their wake-ups, which cost an idle node more than the polls do."""

from __future__ import annotations

import math

import trio

_ROUNDING_MARGIN = 1e-6  # A tick's own time, divided by the interval, can come out just below its number.


async def next_tick(interval_s: float) -> None:
    """Sleep until the clock reaches the next multiple of `interval_s`."""
    tick = math.floor(trio.current_time() / interval_s + _ROUNDING_MARGIN)
    await trio.sleep_until((tick + 1) * interval_s)
