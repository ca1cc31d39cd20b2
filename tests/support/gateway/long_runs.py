"""Writes the records of long runs into a studio's home, and finds a spike in the pixels of their chart."""

from __future__ import annotations

import math
import random
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from cyxnode.client.record.store import RunRecord
from cyxnode.gateway.auth.keys import Keys
from cyxnode.gateway.cli.gateway.keys import FOLDER
from cyxnode.gateway.runs.stored import KeyRuns
from cyxnode.scheduler.buyer.log.phases import Outcome
from support.gateway.stored_runs import add_run
from support.gateway.studio_world import Studio

STEPS = 100_000
SPIKE_STEP = 61_237
PEAKS = """(color) => {
  const canvas = document.querySelector('figure[aria-label=Loss] canvas');
  if (!canvas) return [];
  const probe = new OffscreenCanvas(1, 1).getContext("2d");
  probe.fillStyle = getComputedStyle(canvas).getPropertyValue(`--series-${color}`);
  probe.fillRect(0, 0, 1, 1);
  const wanted = probe.getImageData(0, 0, 1, 1).data;
  const {offsetLeft, offsetWidth} = canvas.parentElement.querySelector(".u-over");
  if (!offsetWidth) return [];
  const {data} = canvas.getContext("2d").getImageData(offsetLeft, Math.round(canvas.height / 4), offsetWidth, 1);
  const hasColor = (x) => data[4 * x + 3] > 40 && [0, 1, 2].every((c) => Math.abs(data[4 * x + c] - wanted[c]) < 30);
  return [...Array(offsetWidth).keys()].filter(hasColor).map((x) => x / offsetWidth);
}"""
"""Where a line crosses the upper quarter of the loss chart, as fractions of its width. Only a spike gets that high."""


@dataclass
class RecordedRuns:
    """The runs of a key of their own. No node has computed them."""

    studio: Studio
    runs: KeyRuns
    secret: str

    def add(self, *, is_active: bool = False, **settings: Any) -> tuple[str, RunRecord]:
        outcome = None if is_active else Outcome.COMPLETED
        run = add_run(self.runs, {"model": self.studio.model, **settings}, outcome, given=list(settings))
        return run.id, RunRecord.open(self.studio.home / "requester", run.record)

    def add_five(self, report_steps: int) -> list[str]:
        """Add five long runs with a progress report every `report_steps`. The third has a spike of ten steps."""
        run_ids = []
        for index in range(5):
            run_id, record = self.add(run_name=f"long-{index}", rank=4 << index, epochs=3)
            noise = random.Random(index).random
            losses = {step: math.exp(-step / 20_000) + 0.2 * (index + noise()) for step in range(1, STEPS + 1)}
            if index == 2:
                losses |= dict.fromkeys(range(SPIKE_STEP, SPIKE_STEP + 10), 4.0)
            record.add_losses(losses)
            record.add_rows(
                {"step": step, "epoch": 0, "loss": losses[step], "batch_loss": losses[step]}
                | {"learning_rate": 2e-4 * (1 - step / STEPS), "batch_time_ms": 500 + noise(), "total_time_ms": step}
                | ({} if step % 5_000 else {"validation_loss": losses[step]})
                for step in range(report_steps, STEPS + 1, report_steps)
            )
            record.close()
            run_ids.append(run_id)
        return run_ids

    def link(self, route: str) -> str:
        return self.studio.link(route).replace(self.studio.key, self.secret)


@contextmanager
def recorded_runs(studio: Studio) -> Iterator[RecordedRuns]:
    keys = Keys(studio.home / "requester" / FOLDER)
    secret = keys.add("long-runs")
    try:
        yield RecordedRuns(studio, KeyRuns(keys, keys.authenticate(secret)), secret)
    finally:
        keys.remove("long-runs")


def is_spike_visible(page: Any) -> bool:
    """Return whether the third run's line, and no other, has a peak, and only at the spike's step."""
    peaks = [page.evaluate(PEAKS, color) for color in range(1, 6)]
    spike = peaks.pop(2)
    return bool(spike) and not any(peaks) and all(abs(position - SPIKE_STEP / STEPS) < 0.005 for position in spike)
