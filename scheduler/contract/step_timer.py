"""Measures the time of a training step, from which every forecast of a running job follows."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from statistics import median_low

from ...protocol.ports.compute import BatchDone

SAMPLES_MAX = 64
SAMPLE_MIN_MS = 2_000  # A GPU reports its steps in bursts, so a shorter interval says little.
STALL_FACTOR = 5
STALL_MIN_MS = 30_000


@dataclass(slots=True)
class StepTimer:
    """Averages a contract's recent steps, across its instalments.

    It leaves out evaluations, the first step of each process, and stalls such as the machine's sleep. A slowdown that
    lasts moves the median, and then counts.
    """

    step_time_us: int = 0
    _start: BatchDone | None = None  # The report at which the current sample began.
    _samples: deque[tuple[int, int]] = field(default_factory=lambda: deque(maxlen=SAMPLES_MAX))  # (ms, steps)

    def restart(self) -> None:
        """Note that the clock of the following reports starts at zero."""
        self._start = None

    def add(self, report: BatchDone) -> None:
        if not self._samples:
            self.step_time_us = report.step_time_us or self.step_time_us
        start = self._start
        if start is not None and start.step < report.step and 0 < start.elapsed_ms <= report.elapsed_ms:
            if report.elapsed_ms - start.elapsed_ms < SAMPLE_MIN_MS:
                return
            self._samples.append((report.elapsed_ms - start.elapsed_ms, report.step - start.step))
            self.step_time_us = self._mean_us()
        self._start = report

    def _mean_us(self) -> int:
        limit_ms = STALL_FACTOR * median_low(ms / steps for ms, steps in self._samples)
        regular = [(ms, steps) for ms, steps in self._samples if ms <= max(STALL_MIN_MS, limit_ms * steps)]
        return 1_000 * sum(ms for ms, _ in regular) // sum(steps for _, steps in regular)
