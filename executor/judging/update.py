"""Checks that the moments and weights after a step follow from the gradient that the worker shows."""

from __future__ import annotations

import math

from torch import Tensor

from ..optimizers.base import GroupStep
from .arithmetic import batches, chunks
from .finding import StepFinding
from .port import Optimizer, State

_MOMENTS = "the optimizer state does not follow from the gradient"
_WEIGHTS = "the weights do not follow from the optimizer state"


def check_update(optimizer: Optimizer, before: State, after: State) -> StepFinding:
    """`after` holds the gradient `g.*` too. The tensors may be samples, if all are sampled alike."""
    sizes: dict[GroupStep, dict[str, int]] = {}
    for name, value in after.items():
        if name.startswith("g."):
            sizes.setdefault(optimizer.of(name[2:]), {})[name[2:]] = value.numel()
    moments = weights = 0.0
    for group, members in sizes.items():
        sources = [(after, "g"), *((state, slot) for slot in group.slots for state in (before, after))]
        for names in batches(members):
            for rows in chunks([[state[f"{slot}.{name}"] for name in names] for state, slot in sources]):
                of_moments, of_weights = map(_largest, group.errors(rows))
                moments = max(moments, of_moments)
                weights = max(weights, of_weights)
    return StepFinding(max(moments, weights), _MOMENTS if moments > 1 else _WEIGHTS if weights > 1 else "")


def _largest(values: Tensor) -> float:
    """NaN counts as infinite: it comes of states that no honest worker has."""
    largest = float(values.max())
    return math.inf if math.isnan(largest) else largest
