"""Measures how long a slot takes.

The cluster's performance samples say so at once. Where an endpoint has none, the slots in its answers are timed. Taking
slots for shorter than they are is the safe error: deadlines get more slots, and waits look at the chain earlier.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from statistics import median_low

from ...protocol.limits.shared import SLOT_MS, SLOT_MS_MIN, SLOT_MS_UNMEASURED
from ..limits import SLOT_MS_STEP, SLOT_SAMPLES, SLOT_TIMING_S
from .answers import PerformanceSample


class SlotTimer:
    """Slot time in milliseconds, from SLOT_MS_MIN to SLOT_MS. Medians hide a stall, a replay and a suspend."""

    def __init__(self) -> None:
        self._sampled_ms: float | None = None
        self._timed_ms: deque[float] = deque(maxlen=SLOT_SAMPLES)
        self._since: tuple[float, int] | None = None

    @property
    def slot_ms(self) -> int:
        measured = self._sampled_ms or (median_low(self._timed_ms) if self._timed_ms else SLOT_MS_UNMEASURED)
        return max(SLOT_MS_MIN, min(SLOT_MS, SLOT_MS_STEP * round(measured / SLOT_MS_STEP)))

    @property
    def measured(self) -> bool:
        """False while `slot_ms` is only assumed."""
        return bool(self._sampled_ms or self._timed_ms)

    def take_samples(self, samples: Sequence[PerformanceSample]) -> None:
        """What getRecentPerformanceSamples answered."""
        each_ms = [1_000 * one.sample_period_secs / one.num_slots for one in samples if one.num_slots]
        self._sampled_ms = median_low(each_ms) if each_ms else None

    def see(self, now_s: float, slot: int) -> None:
        """An answer came from this slot."""
        if self._since is not None:
            seconds = now_s - self._since[0]
            slots = slot - self._since[1]
            if seconds < SLOT_TIMING_S:
                return
            if slots > 0:
                self._timed_ms.append(1_000 * seconds / slots)
        self._since = now_s, slot
