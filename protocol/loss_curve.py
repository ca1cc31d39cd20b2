"""The loss curve of a training job, thinned for the journal and for lists. The run record has the whole one."""

from __future__ import annotations

import math
import struct
from bisect import bisect_left
from collections.abc import Mapping
from typing import TypeVar

from .limits.compute import METRIC_MICRO_MAX
from .limits.shared import MICRO

LOSS_MAX = 1e9
LOSS_POINTS_MAX = 128
LossPoint = tuple[int, int, int | None]  # the step, its batch loss, and the validation loss if measured; scale 10^6
LossCurve = tuple[LossPoint, ...]
MetricPoint = tuple[int, int | None, int | None]  # a point of another metric, which may lack either value
Point = TypeVar("Point", bound=tuple[int, float | None, float | None])


def extended(curve: tuple[Point, ...], point: Point) -> tuple[Point, ...]:
    """Return `curve` with a new last point, thinned if necessary.

    Later points are dropped, since a job may resume from an earlier checkpoint.
    """
    points = [*(earlier_point for earlier_point in curve if earlier_point[0] < point[0]), point]
    if len(points) <= LOSS_POINTS_MAX:
        return tuple(points)
    first_step = points[0][0]
    span = point[0] - points[0][0]
    buckets: dict[int, Point] = {}  # one point per range of steps, preferably with a validation loss
    for earlier_point in points[1:-1]:
        index = (earlier_point[0] - first_step) * (LOSS_POINTS_MAX // 2) // span
        if index not in buckets or earlier_point[2] is not None:
            buckets[index] = earlier_point
    return points[0], *buckets.values(), point


def sampled_losses(first_step: int, steps: int, losses: bytes) -> list[tuple[int, float]]:
    """Return the step and value of each of the float32 `losses`, which lie evenly over `steps` after `first_step`."""
    count = len(losses) // 4
    return [
        (first_step + 1 + index * (steps - 1) // max(1, count - 1), loss)
        for index, loss in enumerate(struct.unpack_from(f"<{count}f", losses))
    ]


def to_micro(value: float) -> int:
    """Convert a metric to millionths, clamped to ±`METRIC_MICRO_MAX`. NaN becomes the maximum."""
    return max(-METRIC_MICRO_MAX, round(min(value * MICRO, METRIC_MICRO_MAX))) if value == value else METRIC_MICRO_MAX


def losses_by_step(first_step: int, steps: int, losses: bytes) -> dict[int, float]:
    """Return the finite ones of the `sampled_losses`."""
    return {step: loss for step, loss in sampled_losses(first_step, steps, losses) if math.isfinite(loss)}


def with_claimed(
    curve: LossCurve, first_step: int, steps: int, losses: bytes, validation: Mapping[int, int] | None = None
) -> LossCurve:
    """Return `curve` merged with a claim's losses and its `validation` losses by step.

    `losses` are float32 values at evenly spaced steps after `first_step`. Existing points take precedence, since they
    may have validation losses.
    """
    points: dict[int, LossPoint] = {
        step: (step, round(loss * MICRO), None)
        for step, loss in losses_by_step(first_step, steps, losses).items()
        if abs(loss) < LOSS_MAX
    }
    points |= {point[0]: point for point in curve}
    known_steps = sorted(points)
    ranks = {step: rank for rank, step in enumerate(points)}  # Of two equally near points, the older one is taken.
    for step, loss_micro in (validation or {}).items() if points else ():
        index = bisect_left(known_steps, step)
        neighbours = known_steps[max(0, index - 1) : index + 1]
        nearest = min(neighbours, key=lambda other_step: (abs(other_step - step), ranks[other_step]))
        if nearest != step:
            known_steps.insert(index, step)
            ranks[step] = len(ranks)
        points[step] = step, points[nearest][1], loss_micro
    ordered = tuple(points[step] for step in known_steps)
    return extended(ordered[:-1], ordered[-1]) if ordered else ()


def metric_text(value: float, number_format: str = ".4g") -> str:
    """Format a reported metric. A worker sends LOSS_MAX in place of a value that is larger or not finite."""
    return "diverged" if abs(value) == LOSS_MAX else format(value, number_format)
