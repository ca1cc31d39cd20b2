"""Measures a contract's work for the report in its claim: compute time and GPU utilisation."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

import trio

from ....protocol.evidence.frozen.receipt3 import METRIC_NAME, WorkReport
from ....protocol.evidence.replies import open_replies
from ....protocol.limits.deal import ALIVE_INTERVAL_S, GPU_SAMPLE_S, SUSPENDED_S
from ....protocol.limits.shared import MICRO
from ....protocol.order import AnswerOrder, AnyOrder
from ....protocol.ports.compute import WorkDone
from ....protocol.slots import DeviceSlot


@dataclass(slots=True)
class WorkMeter:
    """Accumulates the compute time and GPU utilisation of one instalment."""

    slots: Callable[[], Sequence[DeviceSlot]]  # Returns the current state of the job's slots.
    _seconds: float = 0.0
    _utilization_sum: float = 0.0
    _samples: int = 0

    async def run(self) -> None:
        """Measure the concurrent work until cancelled. A very late timer means that the machine has slept."""
        while True:
            began_s = trio.current_time()
            has_gpu = any(slot.kind == "cuda" for slot in self.slots())
            try:
                await trio.sleep(GPU_SAMPLE_S if has_gpu else ALIVE_INTERVAL_S)
            finally:
                self._seconds += min(trio.current_time() - began_s, ALIVE_INTERVAL_S + SUSPENDED_S)
            for slot in self.slots():
                if slot.kind == "cuda" and slot.utilization is not None:
                    self._utilization_sum += slot.utilization
                    self._samples += 1

    def report(self, order: AnyOrder, done: WorkDone, final_micro: Mapping[str, int]) -> WorkReport:
        """Return the work report for a claim, omitting the figures that could not be measured."""
        replies = open_replies(bytes(done.result)) if isinstance(order, AnswerOrder) else None
        return WorkReport(
            compute_time_ms=round(1_000 * self._seconds),
            final_metrics_micro={name: value for name, value in final_micro.items() if re.match(METRIC_NAME, name)},
            gpu_utilization_ppm=round(MICRO * self._utilization_sum / self._samples) if self._samples else None,
            tokens_generated=None if replies is None else sum(len(reply.tokens) // 4 for reply in replies),
        )
