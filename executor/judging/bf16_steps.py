"""Verifies the gradient and buffers of one bf16 training step, with the rule in `bf16_tolerance.py`.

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
from .arithmetic import l2_norm, running_mean_allowance, ulp
from .bf16_tolerance import Distances, Measurement, is_verifiable, judge_distances
from .finding import StepFinding
from .port import State, TrainingPort


def judge_bf16_gradient(
    compute: TrainingPort, step: int, before: State, after: State, gradient: State, seed: int
) -> Generator[None, None, StepFinding]:
    """Verify the worker's gradient and buffers in `after`, given the juror's own bf16 `gradient`."""
    yield
    exact = _float32_gradient(compute, before, step)
    if exact is None:
        return StepFinding(math.inf, "its gradient cannot be computed in float32", unverifiable=True)
    tensors = _norms(after[name] - exact[name] for name in _names(exact, "g."))
    worker_distances = _prepend_total(tensors, _buffer_distances(before, after, exact))
    return (yield from judge_distances(_measure(compute, step, before, gradient, exact), worker_distances, seed))


def can_be_judged_in_bf16(
    compute: TrainingPort, step: int, state: State, gradient: State, seed: int, samples: int
) -> Generator[None, None, bool]:
    """Return whether the tolerance at this step would reject a worker that computed only half of the batch."""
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
    return exact if math.isfinite(l2_norm(exact)) else None


def _measure(compute: TrainingPort, step: int, state: State, gradient: State, exact: State) -> Measurement:
    tensors = _names(exact, "g.")
    buffers = _names(exact, "b.")

    def distances(result: State) -> Distances:
        with _disable_current_modes():
            errors = _norms(result[name] - exact[name] for name in tensors)
            return _prepend_total(errors, _buffer_distances(state, result, exact))

    changes = _norms(exact[name].double() - state[name].double() for name in buffers)
    sizes = _prepend_total(_norms(exact[name] for name in tensors), changes)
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


def _names(tensors: State, prefix: str) -> list[str]:
    return [name for name in tensors if name.startswith(prefix)]


def _prepend_total(tensors: list[float], buffers: list[float]) -> Distances:
    return np.array([math.hypot(*tensors), *tensors, *buffers])


def _norms(tensors: Iterable[Tensor]) -> list[float]:
    """Return each tensor's L2 norm, holding one tensor at a time and synchronizing with the device once."""
    norms = [torch.linalg.vector_norm(value, dtype=torch.float64) for value in tensors]
    return torch.stack(norms).tolist() if norms else []


def _buffer_distances(before: State, after: State, exact: State) -> list[float]:
    """Return each buffer's distance from the float32 result, less the rounding error of storing it."""

    def unexplained_error(name: str) -> Tensor:
        errors = (after[name].double() - exact[name].double()).abs_().reshape(-1)
        if not exact[name].is_floating_point():
            return errors
        largest = torch.maximum(before[name].abs(), exact[name].abs()).float().reshape(-1)
        return (errors - 2 * ulp(largest) - running_mean_allowance(exact, [name])).clamp_(min=0)

    return _norms(map(unexplained_error, _names(exact, "b.")))
