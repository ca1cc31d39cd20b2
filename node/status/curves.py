"""Derives the dashboard's loss curve of a bought job from its run record."""

from __future__ import annotations

from bisect import bisect_left

from ...client.record.curve_reader import CurveReader
from ...client.record.entries import Curve
from ...client.record.store import RunRecord
from ...client.record.views import outline
from ...protocol.errors import LocalError
from ...protocol.limits.shared import MICRO
from ...protocol.loss_curve import LOSS_MAX, LOSS_POINTS_MAX, LossCurve


def recorded_curve(record: RunRecord) -> LossCurve:
    """Return an outline of the training and validation loss. It is empty if the record has none or is unreadable."""
    try:
        curves = CurveReader(record).losses()
    except LocalError:
        return ()
    if (training := curves.get("loss")) is None:
        return ()
    validation = outline(curves.get("validation_loss", Curve([], [])), LOSS_POINTS_MAX // 2)
    points = []
    for step in sorted(outline(training, LOSS_POINTS_MAX).keys() | validation.keys()):
        index = min(bisect_left(training.steps, step), len(training.steps) - 1)
        points.append((step, _micro(training.values[index]), _micro(validation[step]) if step in validation else None))
    return tuple(points)


def _micro(loss: float) -> int:
    return round(MICRO * max(-LOSS_MAX, min(loss, LOSS_MAX)))
