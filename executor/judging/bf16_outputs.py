"""Verifies a batch of bf16 predictions, as a whole and per example, with the rule in `bf16_tolerance.py`."""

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
    compute: Batches, batch: int, worker_outputs: Tensor, juror_outputs: Tensor, seed: int
) -> Generator[None, None, StepFinding]:
    """Verify the worker's outputs, given the juror's own bf16 outputs. Yields heartbeats."""
    yield
    try:
        measurement, distances = _measure(compute, batch, juror_outputs)
    except OrderAtFault:
        return StepFinding(
            math.inf, "it is numerically unstable: bf16 rounding errors dominate the result", unverifiable=True
        )
    return (yield from judge_distances(measurement, distances(worker_outputs), seed))


def batch_can_be_judged_in_bf16(
    compute: Batches, batch: int, juror_outputs: Tensor, seed: int
) -> Generator[None, None, bool]:
    """Return whether the tolerance is tight enough to reject a worker that computed only half of the batch."""
    yield
    try:
        measurement, _ = _measure(compute, batch, juror_outputs)
    except OrderAtFault:
        return False
    return (yield from is_verifiable(measurement, seed))


def _measure(compute: Batches, batch: int, juror_outputs: Tensor) -> tuple[Measurement, Callable[[Tensor], Distances]]:
    """Measure the juror's bf16 error, and return it with a function that gives distances from the float32 result.

    Raises OrderAtFault if the batch fails in float32.
    """
    # a masked score is -inf in bf16 and may be finite in float32: there the juror's bf16 result is the reference
    exact = torch.where(juror_outputs.isfinite(), compute.variant("float32").outputs(batch), juror_outputs).double()
    non_finite = ~exact.isfinite()

    def distances(outputs: Tensor) -> Distances:
        with _disable_current_modes():
            matching = non_finite & ((outputs == exact) | (outputs.isnan() & exact.isnan()))
            return _norms((outputs - exact).masked_fill_(matching, 0))

    measurement = Measurement(
        ["the batch's output", *(f"the output of example {row + 1} of the batch" for row in range(len(juror_outputs)))],
        _norms(exact.masked_fill(non_finite, 0)),
        np.full(1 + len(juror_outputs), 1 / math.sqrt(len(juror_outputs))),
        distances(juror_outputs),
        recompute=lambda: distances(compute.outputs(batch)),
        half_batch=lambda: distances(compute.variant("half batch").outputs(batch)),
    )
    return measurement, distances


def _norms(values: Tensor) -> Distances:
    rows = torch.linalg.vector_norm(values.reshape(len(values), -1), dim=1).tolist()
    return np.array([math.hypot(*rows), *rows])
