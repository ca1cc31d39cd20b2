"""Judges the gradient and the buffers of one step of a bf16 training, by `bf16_tolerance.py`.

Nothing here depends on the shapes of tensors, so a juror may pass a sample of each.
"""

from __future__ import annotations

import math
from collections.abc import Generator, Iterable

import numpy as np
import torch
from torch import Tensor
from torch.utils._python_dispatch import _disable_current_modes

from ...protocol.errors import OrderAtFault
from .arithmetic import length, means_rounding, ulp
from .bf16_tolerance import Distances, Measurement, is_verifiable, judge_distances
from .finding import StepFinding
from .port import State, TrainingPort


def judge_bf16_gradient(
    compute: TrainingPort, step: int, before: State, after: State, gradient: State, seed: int
) -> Generator[None, None, StepFinding]:
    """`after` has the worker's gradient and buffers, and `gradient` the juror's own in bf16."""
    yield
    exact = _float32_gradient(compute, before, step)
    if exact is None:
        return StepFinding(math.inf, "its gradient cannot be computed in float32", unclear=True)
    tensors = _lengths(after[name] - exact[name] for name in _names(exact, "g."))
    shown = _with_whole(tensors, _buffer_distances(before, after, exact))
    return (yield from judge_distances(_measure(compute, step, before, gradient, exact), shown, seed))


def can_be_judged_in_bf16(
    compute: TrainingPort, step: int, state: State, gradient: State, seed: int, samples: int
) -> Generator[None, None, bool]:
    """Whether the rule would reject half a batch at this step."""
    yield
    exact = _float32_gradient(compute, state, step)
    if exact is None:
        return False
    return (yield from is_verifiable(_measure(compute, step, state, gradient, exact), seed, samples))


def _float32_gradient(compute: TrainingPort, state: State, step: int) -> State | None:
    try:
        exact = compute.variant("float32").gradient(state, step)
    except OrderAtFault:
        return None
    return exact if math.isfinite(length(exact)) else None


def _measure(compute: TrainingPort, step: int, state: State, gradient: State, exact: State) -> Measurement:
    tensors = _names(exact, "g.")
    buffers = _names(exact, "b.")

    def distances(found: State) -> Distances:
        with _disable_current_modes():
            apart = _lengths(found[name] - exact[name] for name in tensors)
            return _with_whole(apart, _buffer_distances(state, found, exact))

    changes = _lengths(exact[name].double() - state[name].double() for name in buffers)
    sizes = _with_whole(_lengths(exact[name] for name in tensors), changes)
    shares = sizes / (sizes[0] or 1)
    shares[1 + len(tensors) :] = 0
    names = ["the gradient", *(f"the gradient of {name[2:]}" for name in tensors)]
    names += [f"the buffer {name[2:]}" for name in buffers]
    return Measurement(
        names,
        sizes,
        shares,
        distances(gradient),
        recompute=lambda: distances(compute.gradient(state, step)),
        half_batch=lambda: distances(compute.variant("half batch").gradient(state, step)),
    )


def _names(tensors: State, kind: str) -> list[str]:
    return [name for name in tensors if name.startswith(kind)]


def _with_whole(tensors: list[float], buffers: list[float]) -> Distances:
    return np.array([math.hypot(*tensors), *tensors, *buffers])


def _lengths(tensors: Iterable[Tensor]) -> list[float]:
    """One at a time, and read from the device together."""
    lengths = [torch.linalg.vector_norm(value, dtype=torch.float64) for value in tensors]
    return torch.stack(lengths).tolist() if lengths else []


def _buffer_distances(before: State, after: State, exact: State) -> list[float]:
    """Beyond what storing them in float32 explains."""

    def beyond(name: str) -> Tensor:
        apart = (after[name].double() - exact[name].double()).abs_().reshape(-1)
        if not exact[name].is_floating_point():
            return apart
        largest = torch.maximum(before[name].abs(), exact[name].abs()).float().reshape(-1)
        return (apart - 2 * ulp(largest) - means_rounding(exact, [name])).clamp_(min=0)

    return _lengths(map(beyond, _names(exact, "b.")))
