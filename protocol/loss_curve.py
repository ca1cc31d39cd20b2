"""The loss curve of a training job, thinned so that it can be stored and sent with every progress report."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import TypeVar

from .limits.shared import MICRO

LOSS_MAX = 1e9
LOSS_POINTS_MAX = 128
LossPoint = tuple[int, int, int | None]  # the step, its batch loss, and the validation loss if measured; scale 10^6
LossCurve = tuple[LossPoint, ...]
MetricPoint = tuple[int, int | None, int | None]  # the same for another metric, which may lack either value
Point = TypeVar("Point", bound=tuple[int, float | None, float | None])


def extended(curve: tuple[Point, ...], point: Point) -> tuple[Point, ...]:
    """`curve` with one more point. A job that resumes from an earlier checkpoint overwrites what came after it."""
    points = [*(one for one in curve if one[0] < point[0]), point]
    if len(points) <= LOSS_POINTS_MAX:
        return tuple(points)
    first = points[0][0]
    span = point[0] - points[0][0]
    kept: dict[int, Point] = {}  # one for each of equal ranges of steps; a validation loss is preferred
    for one in points[1:-1]:
        index = (one[0] - first) * (LOSS_POINTS_MAX // 2) // span
        if index not in kept or one[2] is not None:
            kept[index] = one
    return points[0], *kept.values(), point


def with_claimed(
    curve: LossCurve, first_step: int, steps: int, losses: bytes, validation: Mapping[int, int] | None = None
) -> LossCurve:
    """`curve` with the losses of a claim, which are float32 at evenly spread steps after `first_step`, and with its
    `validation` losses by step. Points that the curve has are kept, since they may have validation losses."""
    count = len(losses) // 4
    points = dict[int, LossPoint]()
    for index, (loss,) in enumerate(struct.iter_unpack("<f", losses[: 4 * count])):
        if abs(loss) < LOSS_MAX:  # also false for NaN
            step = first_step + 1 + index * (steps - 1) // max(1, count - 1)
            points[step] = step, round(loss * MICRO), None
    points |= {point[0]: point for point in curve}
    for step, loss_micro in (validation or {}).items() if points else ():
        nearest = step if step in points else min(points, key=lambda at: abs(at - step))
        points[step] = step, points[nearest][1], loss_micro
    ordered = tuple(points[step] for step in sorted(points))
    return extended(ordered[:-1], ordered[-1]) if ordered else ()
