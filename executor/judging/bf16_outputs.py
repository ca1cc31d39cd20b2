"""Judges one batch of bf16 predictions by `bf16_tolerance.py`: the batch as a whole, and each example by itself."""

from __future__ import annotations

import math
from collections.abc import Callable, Generator

import numpy as np
import torch
from torch import Tensor
from torch.utils._python_dispatch import _disable_current_modes

from ...protocol.errors import OrderAtFault
from .bf16_tolerance import Distances, Measurement, is_verifiable, judge_distances
from .finding import StepFinding
from .port import Batches


def judge_bf16_batch(
    compute: Batches, batch: int, shown: Tensor, own: Tensor, seed: int
) -> Generator[None, None, StepFinding]:
    """`own` is what the juror has computed in bf16. Yields to show that it is alive."""
    yield
    try:
        measurement, distances = _measure(compute, batch, own)
    except OrderAtFault:
        return StepFinding(
            math.inf, "it is numerically unstable: bf16 rounding errors dominate the result", unclear=True
        )
    return (yield from judge_distances(measurement, distances(shown), seed))


def batch_can_be_judged_in_bf16(compute: Batches, batch: int, own: Tensor, seed: int) -> Generator[None, None, bool]:
    """Whether the rule would reject outputs of which half are copies of the others."""
    yield
    try:
        measurement, _ = _measure(compute, batch, own)
    except OrderAtFault:
        return False
    return (yield from is_verifiable(measurement, seed))


def _measure(compute: Batches, batch: int, own: Tensor) -> tuple[Measurement, Callable[[Tensor], Distances]]:
    """Raises OrderAtFault."""
    # a masked score is -inf in bf16 and may be finite in float32: there the juror's bf16 result is the reference
    exact = torch.where(own.isfinite(), compute.variant("float32").outputs(batch), own).double()
    special = ~exact.isfinite()

    def distances(found: Tensor) -> Distances:
        with _disable_current_modes():
            alike = special & ((found == exact) | (found.isnan() & exact.isnan()))
            return _lengths((found - exact).masked_fill_(alike, 0))

    measurement = Measurement(
        ["the batch's output", *(f"the output of example {row + 1} of the batch" for row in range(len(own)))],
        _lengths(exact.masked_fill(special, 0)),
        np.full(1 + len(own), 1 / math.sqrt(len(own))),
        distances(own),
        recompute=lambda: distances(compute.outputs(batch)),
        half_batch=lambda: distances(compute.variant("half batch").outputs(batch)),
    )
    return measurement, distances


def _lengths(values: Tensor) -> Distances:
    rows = torch.linalg.vector_norm(values.reshape(len(values), -1), dim=1).tolist()
    return np.array([math.hypot(*rows), *rows])
