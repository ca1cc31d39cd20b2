"""Checks that the optimizer state and weights after a step follow from the worker's revealed gradient."""

from __future__ import annotations

import math
from collections.abc import Sequence

from torch import Tensor

from ..optimizers.base import GroupStep
from .arithmetic import batches, chunks
from .finding import StepFinding, distance_text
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
    results = [
        (_excesses(group, names, before, after), group, names)
        for group, members in sizes.items()
        for names in batches(members)
    ]
    excess = max((max(excesses) for excesses, _, _ in results), default=0.0)
    for index, reason in enumerate((_WRONG_MOMENTS, _WRONG_WEIGHTS)):
        for excesses, group, names in results:
            if excesses[index] > 1:
                distance, name = max((_excesses(group, [name], before, after)[index], name) for name in names)
                figures = f"{name}: {distance_text(distance, 1)}, in units of the allowed rounding error"
                return StepFinding(excess, reason, figures=figures)
    return StepFinding(excess)


def _excesses(group: GroupStep, names: Sequence[str], before: State, after: State) -> tuple[float, float]:
    """Return the largest errors of these tensors' optimizer state and weights, divided by their tolerances."""
    sources = [(after, "g"), *((state, slot) for slot in group.slots for state in (before, after))]
    moment_excess = weight_excess = 0.0
    for rows in chunks([[state[f"{slot}.{name}"] for name in names] for state, slot in sources]):
        moment_error, weight_error = map(_largest, group.errors(rows))
        moment_excess = max(moment_excess, moment_error)
        weight_excess = max(weight_excess, weight_error)
    return moment_excess, weight_excess


def _largest(values: Tensor) -> float:
    """Return the maximum, treating NaN as infinite, because no honest worker's state produces NaN."""
    largest = float(values.max())
    return math.inf if math.isnan(largest) else largest
