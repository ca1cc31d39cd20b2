"""Compares the weights and losses of two runs of one order. It does no I/O.

Two honest runs on different hardware end close together, compared with how far training has moved the weights. Each
distance is therefore a share of the rerun's update. It is measured over all weights and for each tensor, since a small
tensor hardly counts in the total. A value that is not finite in only one of the runs is infinitely far away.

These L2 distances count as rounding:

- All trained weights: 0.1 % in float32 and 10 % in bf16, of the update, which is how far the rerun has moved them.
- Each tensor: 1 % and 30 % of its update, or of the model's mean update if that is larger; for a buffer, of its norm.
- Each loss: 0.1 % and 5 % of the rerun's loss, or of its median if that is larger.

A NaN, or a step that fails only in the rerun, makes the runs different. They are identical if all weights are equal,
and the losses to six decimals.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Literal

import numpy as np

from ...executor.data.tensors import Array, as_numeric, layout_of
from ...protocol.limits.shared import MICRO
from ...protocol.units import Precision

Verdict = Literal["identical", "equal within rounding", "different"]
Tensors = Mapping[str, Array]
Points = Sequence[tuple[int, float]]

_CHUNK_ELEMENTS = 1 << 20
_LOSS_RESOLUTION = 1 / MICRO  # Progress reports round a loss to this.
_UPDATE_SHARE_MIN = 1e-3  # A smaller update, as a share of the weights, is blurred by their own float32 rounding.


@dataclass(frozen=True, slots=True)
class Limits:
    """The largest distances that count as rounding. `benchmarks/rerun_audit.py` calibrates them."""

    weights: float
    tensor: float
    loss: float


LIMITS: dict[Precision, Limits] = {
    "float32": Limits(weights=1e-3, tensor=1e-2, loss=1e-3),
    "bf16": Limits(weights=0.1, tensor=0.3, loss=0.05),
}


@dataclass(frozen=True, slots=True)
class RunOutput:
    """The weights and losses of one run."""

    weights: Mapping[int, Tensors]
    """The tensors after the last step and after each saved one, by step."""
    curves: Mapping[str, Points]
    """The steps and values of each loss. A step occurs twice if its worker has stated two values."""


@dataclass(frozen=True, slots=True)
class WeightsDistance:
    """The distance between two runs after one step, overall and in the tensor where it is largest."""

    step: int
    distance: float
    tensor: str
    tensor_distance: float

    def share_of(self, limits: Limits) -> float:
        return max(self.distance / limits.weights, self.tensor_distance / limits.tensor)


@dataclass(frozen=True, slots=True)
class LossDifference:
    """The values that the two runs report for one point of a curve."""

    step: int
    curve: str
    original: float
    rerun: float
    distance: float


@dataclass(frozen=True, slots=True)
class Comparison:
    """The verdict on two runs, and the distances behind it."""

    verdict: Verdict
    limits: Limits
    weights: WeightsDistance | None
    """The checkpoint that is farthest from the rerun's, or None if the runs have ended at different steps."""
    losses_compared: int  # the number of steps whose training loss both runs have reported
    loss_distance: float  # the largest over all curves
    first_unequal_step: int | None  # the first whose losses differ at all
    first_different_loss: LossDifference | None  # the first beyond the limit


def compare_runs(start: Tensors, original: RunOutput, rerun: RunOutput, precision: Precision) -> Comparison:
    """Compare two runs that began with the trainable tensors `start`."""
    limits = LIMITS[precision]
    weights = None
    if max(original.weights) == max(rerun.weights):
        steps = sorted(original.weights.keys() & rerun.weights.keys(), reverse=True)
        distances = (weights_distance(step, start, original.weights[step], rerun.weights[step]) for step in steps)
        weights = max(distances, key=lambda distance: distance.share_of(limits))
    losses = list[LossDifference]()
    for curve, points in original.curves.items():
        losses += _loss_differences(curve, points, dict(rerun.curves.get(curve, ())))
    losses.sort(key=lambda loss: loss.step)
    first_unequal_step = next((loss.step for loss in losses if loss.distance), None)
    first_different_loss = next((loss for loss in losses if loss.distance > limits.loss), None)

    verdict: Verdict = "equal within rounding"
    if weights is None or weights.share_of(limits) > 1 or first_different_loss is not None:
        verdict = "different"
    elif not weights.tensor_distance and first_unequal_step is None:
        verdict = "identical"
    return Comparison(
        verdict,
        limits,
        weights,
        losses_compared=len({loss.step for loss in losses if loss.curve == "loss"}),
        loss_distance=max((loss.distance for loss in losses), default=0.0),
        first_unequal_step=first_unequal_step,
        first_different_loss=first_different_loss,
    )


def weights_distance(step: int, start: Tensors, original: Tensors, rerun: Tensors) -> WeightsDistance:
    """Measure the L2 distance between two checkpoints.

    A tensor that has hardly moved is measured against the model's mean update, because its own may be mere rounding.
    A buffer is measured against its own norm, and one of integers must be equal.
    """
    layout = layout_of(rerun).items()
    if mismatches := (layout ^ layout_of(original).items()) | (layout_of(start).items() - layout):
        return WeightsDistance(step, math.inf, min(mismatches)[0], math.inf)
    gaps = {name: _distance(original[name], rerun[name]) for name in rerun}
    updates = {
        name: max(_distance(rerun[name], tensor), _UPDATE_SHARE_MIN * _finite_norm(tensor))
        for name, tensor in start.items()
    }
    total_update = math.hypot(*updates.values())
    weight_count = sum(tensor.size for tensor in start.values())
    shares = {}
    for name, tensor in rerun.items():
        if name in start:
            scale = max(updates[name], total_update * math.sqrt(tensor.size / weight_count))
        else:
            scale = 0.0 if tensor.dtype.kind in "biu" else _finite_norm(tensor)
        shares[name] = _share(gaps[name], scale)
    farthest = max(shares, key=shares.__getitem__)
    distance = _share(math.hypot(*(gaps[name] for name in start)), total_update)
    return WeightsDistance(step, distance, farthest if shares[farthest] else "", shares[farthest])


def _loss_differences(curve: str, points: Points, rerun: Mapping[int, float]) -> list[LossDifference]:
    """Compare the steps that both curves have. A loss near zero is measured against the curve's median."""
    typical_loss = median([abs(loss) for loss in rerun.values() if math.isfinite(loss)] or [0.0])
    differences = []
    for step, loss in points:
        if step in rerun:
            gap = abs(loss - rerun[step])
            distance = 0.0 if gap < 1.5 * _LOSS_RESOLUTION else _share(gap, max(abs(rerun[step]), typical_loss))
            differences.append(LossDifference(step, curve, loss, rerun[step], distance))
    return differences


def _share(gap: float, scale: float) -> float:
    """Return `gap / scale`, but never NaN, which would pass every limit."""
    if not gap:
        return 0.0
    return gap / scale if math.isfinite(gap) and 0 < scale < math.inf else math.inf


def _distance(first: Array, second: Array) -> float:
    norms = []
    for offset in range(0, first.size, _CHUNK_ELEMENTS):
        left = _chunk(first, offset)
        right = _chunk(second, offset)
        is_unequal = (left != right) & ~(np.isnan(left) & np.isnan(right))
        with np.errstate(all="ignore"):
            norms.append(float(np.linalg.norm(left[is_unequal] - right[is_unequal])))
    return math.hypot(*norms)


def _finite_norm(tensor: Array) -> float:
    chunks = (_chunk(tensor, offset) for offset in range(0, tensor.size, _CHUNK_ELEMENTS))
    with np.errstate(all="ignore"):
        return math.hypot(*(float(np.linalg.norm(chunk[np.isfinite(chunk)])) for chunk in chunks))


def _chunk(tensor: Array, offset: int) -> Array:
    """Return part of a tensor in double precision. A whole model in that type might not fit into memory."""
    chunk = as_numeric(tensor.reshape(-1)[offset : offset + _CHUNK_ELEMENTS])
    with np.errstate(invalid="ignore"):
        return chunk.astype(np.result_type(chunk.dtype, np.float64))
