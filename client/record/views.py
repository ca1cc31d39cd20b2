"""Presents a run record as JSON, and shortens its curves for small charts."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import msgspec

from .entries import Curve
from .store import RunRecord

NOT_RECORDED = "settings not recorded"


def record_json(record: RunRecord | None) -> dict[str, Any]:
    """Return the keys that describe a job's run. `settings` is None if they are not recorded."""
    settings = None if record is None else record.settings()
    if record is None or settings is None:
        return {"settings": None, "settings_note": NOT_RECORDED, "run": None}
    run = {"id": record.id, **msgspec.to_builtins(settings), "files": record.files()}
    return {"settings": run.pop("spec"), "settings_note": "", "run": run}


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
