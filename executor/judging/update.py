"""Checks that the optimizer state and weights after a step follow from the worker's revealed gradient."""

from __future__ import annotations

import math

from torch import Tensor

from ..optimizers.base import GroupStep
from .arithmetic import batches, chunks
from .finding import StepFinding
from .port import Optimizer, State

_WRONG_MOMENTS = "the optimizer state does not follow from the gradient"
_WRONG_WEIGHTS = "the weights do not follow from the optimizer state"


def check_update(optimizer: Optimizer, before: State, after: State) -> StepFinding:
    """Check the optimizer update from `before` to `after`, which also holds the gradient `g.*`.

    The tensors may be samples, provided that all are sampled at the same positions.
    """
    sizes: dict[GroupStep, dict[str, int]] = {}
    for name, value in after.items():
        if name.startswith("g."):
            sizes.setdefault(optimizer.of(name[2:]), {})[name[2:]] = value.numel()
    moment_excess = weight_excess = 0.0
    for group, members in sizes.items():
        sources = [(after, "g"), *((state, slot) for slot in group.slots for state in (before, after))]
        for names in batches(members):
            for rows in chunks([[state[f"{slot}.{name}"] for name in names] for state, slot in sources]):
                moment_error, weight_error = map(_largest, group.errors(rows))
                moment_excess = max(moment_excess, moment_error)
                weight_excess = max(weight_excess, weight_error)
    excess = max(moment_excess, weight_excess)
    if moment_excess > 1:
        return StepFinding(excess, _WRONG_MOMENTS)
    return StepFinding(excess, _WRONG_WEIGHTS if weight_excess > 1 else "")


def _largest(values: Tensor) -> float:
    """Return the maximum, treating NaN as infinite, because no honest worker's state produces NaN."""
    largest = float(values.max())
    return math.inf if math.isnan(largest) else largest
