"""Reports the progress of a long upload to the user. These events are not written to the job log."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from ...common.text import size_text
from ...protocol.units import NodeId, base58
from .recorder import JobRecorder
from .request import Stage

REPORT_INTERVAL_MS = 15_000


@dataclass(slots=True)
class UploadMeter:
    """Counts the bytes that each winner of one auction has downloaded."""

    recorder: JobRecorder
    total_bytes: int
    _sent_bytes: Counter[NodeId] = field(default_factory=Counter)
    _due_ms: int | None = None

    def add(self, node: NodeId, size: int) -> None:
        """Count one chunk, and report the progress at most once per REPORT_INTERVAL_MS."""
        now_ms = self.recorder.clock.monotonic_ms()
        self._sent_bytes[node] += size
        if self._due_ms is None:
            self._due_ms = now_ms + REPORT_INTERVAL_MS
        elif now_ms >= self._due_ms and self._sent_bytes[node] <= self.total_bytes:
            self._due_ms = now_ms + REPORT_INTERVAL_MS
            detail = f"{size_text(self._sent_bytes[node])} of {size_text(self.total_bytes)} to {base58(node)[:8]}"
            self.recorder.observe(Stage("uploading", self.recorder.clock.unix_ms(), detail))
