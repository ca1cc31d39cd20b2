"""Presents a run record as JSON or CSV, and shortens its curves for small charts."""

from __future__ import annotations

import csv
from collections.abc import Mapping
from itertools import pairwise
from typing import Any, TextIO

import msgspec

from ...protocol.limits.shared import MICRO
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.contract.training_metrics import LEARNING_RATE, STEP_TIME
from .entries import VALIDATION_PREFIX, Curve
from .reader import with_dead_step_rule
from .store import RunRecord

NOT_RECORDED = "settings not recorded"
_FORMULA_STARTS = ("=", "+", "-", "@")


def record_json(record: RunRecord | None) -> dict[str, Any]:
    """Return the keys that describe a job's run. `settings` is None if they are not recorded."""
    settings = None if record is None else record.settings()
    if record is None or settings is None:
        return {"settings": None, "settings_note": NOT_RECORDED, "run": None}
    run = {"id": record.id, **msgspec.to_builtins(settings), "files": record.files()}
    return {"settings": with_dead_step_rule(run.pop("spec"), record), "settings_note": "", "run": run}


def journal_curves(job_log: JobLog) -> dict[str, Curve]:
    """Return the thinned curves that the journal has, also for a job without a record."""
    if job_log.worked is None:
        return {}
    stored = job_log.worked[1].metrics
    losses = tuple((step, batch / MICRO, validation and validation / MICRO) for step, batch, validation in stored.curve)
    curves: dict[str, Curve] = {}
    for label, points in ({"loss": losses} | stored.charts()).items():
        metric = {LEARNING_RATE: "learning_rate", STEP_TIME: "batch_time_ms"}.get(label, label)
        for step, batch, validation in points:
            for name, value in (metric, batch), (VALIDATION_PREFIX + metric, validation):
                if value is not None:
                    curve = curves.setdefault(name, Curve([], []))
                    curve.steps.append(step)
                    curve.values.append(value)
    return curves


def write_csv(curves: Mapping[str, Curve], file: TextIO) -> None:
    """Write one row per step. A metric's name gets an apostrophe if a spreadsheet would take it for a formula."""
    columns = [dict(zip(curve.steps, curve.values, strict=True)) for curve in curves.values()]
    writer = csv.writer(file, lineterminator="\n")
    writer.writerow(["step", *(f"'{name}" if name.lstrip().startswith(_FORMULA_STARTS) else name for name in curves)])
    for step in sorted({step for column in columns for step in column}):
        writer.writerow([step, *(column.get(step) for column in columns)])


def index_ranges(length: int, count: int) -> list[range]:
    """Divide `range(length)` into at most `count` ranges of about equal size."""
    count = min(count, length)
    bounds = [length * number // max(1, count) for number in range(count + 1)]
    return [range(start, stop) for start, stop in pairwise(bounds)]


def outline(curve: Curve, points_max: int) -> dict[int, float]:
    """Thin a curve to its ends and the extremes of each range of steps, so that a short spike stays visible."""
    steps, values = curve
    if len(steps) <= points_max:
        return dict(zip(steps, values, strict=True))
    indices = {0, len(steps) - 1}
    for span in index_ranges(len(steps), points_max // 2 - 1):
        indices |= {min(span, key=values.__getitem__), max(span, key=values.__getitem__)}
    return {steps[index]: values[index] for index in sorted(indices)}
