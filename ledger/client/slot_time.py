"""Measures the cluster's slot time.

Performance samples give it immediately. If an endpoint has none, the slots in its responses are timed. Underestimating
is the safe error, because deadlines then get more slots and waits poll the chain earlier.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from statistics import median_low

from ...protocol.limits.shared import SLOT_MS, SLOT_MS_MIN, SLOT_MS_UNMEASURED
from ..limits import SLOT_MS_STEP, SLOT_SAMPLES, SLOT_TIMING_S
from .answers import PerformanceSample


class SlotTimer:
    """Estimates the slot time, between SLOT_MS_MIN and SLOT_MS. Medians filter out stalls, replays and suspends."""

    def __init__(self) -> None:
        self._sampled_ms: float | None = None
        self._timed_ms: deque[float] = deque(maxlen=SLOT_SAMPLES)
        self._since: tuple[float, int] | None = None

    @property
    def slot_ms(self) -> int:
        estimate_ms = self._sampled_ms or (median_low(self._timed_ms) if self._timed_ms else SLOT_MS_UNMEASURED)
        return max(SLOT_MS_MIN, min(SLOT_MS, SLOT_MS_STEP * round(estimate_ms / SLOT_MS_STEP)))

    @property
    def measured(self) -> bool:
        """False while `slot_ms` is only assumed."""
        return bool(self._sampled_ms or self._timed_ms)

    def take_samples(self, samples: Sequence[PerformanceSample]) -> None:
        """Update the estimate from the response of getRecentPerformanceSamples."""
        slot_times_ms = [1_000 * sample.sample_period_secs / sample.num_slots for sample in samples if sample.num_slots]
        self._sampled_ms = median_low(slot_times_ms) if slot_times_ms else None

    def see(self, now_s: float, slot: int) -> None:
        """Record that a response from `slot` arrived at `now_s`."""
        if self._since is not None:
            seconds = now_s - self._since[0]
            slots = slot - self._since[1]
            if seconds < SLOT_TIMING_S:
                return
            if slots > 0:
                self._timed_ms.append(1_000 * seconds / slots)
        self._since = now_s, slot
