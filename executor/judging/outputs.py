"""Verifies a batch of predictions across machines that round differently.

The worker's outputs must match the juror's within the tolerances for gradients, both overall and per example, so that
one wrong example cannot hide among many. If they do not, the juror perturbs its operands to measure the rounding error
and allows for it. A batch that rounding dominates cannot be verified.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator

import torch
from torch import Tensor

from .arithmetic import ROUNDING_ALLOWED
from .bf16_outputs import batch_can_be_judged_in_bf16, judge_bf16_batch
from .finding import StepFinding, distance_text
from .perturbation import REPETITIONS
from .port import Batches
from .rule import TENSOR_MAX, WHOLE_MAX, bounded_rounding

EXAMPLE_ROUNDING_ALLOWED = 10
"""The multiple of the measured error allowed per example, whose few values may all have moved little by chance."""
_OUTPUTS = "outputs"


def judge_batch(
    compute: Batches, batch: int, worker_outputs: Tensor, juror_outputs: Tensor, seed: int
) -> Generator[None, None, StepFinding]:
    """Verify the worker's outputs for `batch` against the juror's, by the rule for the order's precision."""
    if compute.precision == "bf16":
        return (yield from judge_bf16_batch(compute, batch, worker_outputs, juror_outputs, seed))
    return (yield from judge_outputs(lambda: compute.outputs(batch), worker_outputs, juror_outputs, seed))


def batch_can_be_judged(
    compute: Batches, batch: int, juror_outputs: Tensor, seed: int, repetitions: int = REPETITIONS
) -> Generator[None, None, bool]:
    """Return whether `judge_batch` could distinguish honest outputs of `batch` from cheaper ones."""
    if compute.precision == "bf16":
        return (yield from batch_can_be_judged_in_bf16(compute, batch, juror_outputs, seed))
    return (yield from outputs_can_be_judged(lambda: compute.outputs(batch), juror_outputs, seed, repetitions))


def judge_outputs(
    recompute: Callable[[], Tensor], worker_outputs: Tensor, juror_outputs: Tensor, seed: int
) -> Generator[None, None, StepFinding]:
    """Compare the worker's outputs with the juror's, which `recompute` recomputes.

    Both have the same dtype and shape, with one row per example. `seed` must be the juror's secret. Yields heartbeats.
    """
    plain_finding = _compare(worker_outputs, juror_outputs, None)
    if plain_finding.excess <= 1:
        return plain_finding
    noise = yield from _measure_noise(recompute, juror_outputs, seed)
    if noise is None:
        reason = "it is numerically unstable: rounding errors dominate the result"
        return StepFinding(plain_finding.excess, reason, unverifiable=True, figures=plain_finding.figures)
    return _compare(worker_outputs, juror_outputs, noise)


def outputs_can_be_judged(
    recompute: Callable[[], Tensor], juror_outputs: Tensor, seed: int, repetitions: int = REPETITIONS
) -> Generator[None, None, bool]:
    """Return whether different machines would agree on a batch. A worker checks this before accepting an order."""
    return (yield from _measure_noise(recompute, juror_outputs, seed, repetitions)) is not None


def _measure_noise(
    recompute: Callable[[], Tensor], juror_outputs: Tensor, seed: int, repetitions: int = REPETITIONS
) -> Generator[None, None, Tensor | None]:
    """Return each element's rounding error, or None if rounding dominates the result."""
    noise = yield from bounded_rounding(
        lambda: {_OUTPUTS: _finite_values(recompute())}, {_OUTPUTS: _finite_values(juror_outputs)}, seed, repetitions
    )
    return None if noise is None else noise[_OUTPUTS]


def _compare(worker_outputs: Tensor, juror_outputs: Tensor, noise: Tensor | None) -> StepFinding:
    """Compare the outputs overall and per example, allowing for the rounding error `noise` if it is given."""
    reference = _finite_values(juror_outputs)
    errors = (
        (_finite_values(worker_outputs) - reference)
        .abs_()
        .masked_fill_(~_comparable_mask(worker_outputs, juror_outputs), math.inf)
    )
    row_errors = _row_norms(errors)
    unexplained_errors = errors
    row_allowance = reference.new_zeros(len(juror_outputs))
    if noise is not None:
        unexplained_errors = (errors - ROUNDING_ALLOWED * noise).clamp_(min=0)
        row_allowance = EXAMPLE_ROUNDING_ALLOWED * _row_norms(noise)
    batch_error = unexplained_errors.norm()
    batch_limit = WHOLE_MAX * reference.norm()
    batch_excess = float(_excess(batch_error, batch_limit))
    row_limits = TENSOR_MAX * _row_norms(reference) + row_allowance
    row_excess = _excess(row_errors, row_limits)
    worst = int(row_excess.argmax())
    if float(row_excess[worst]) > batch_excess:
        reason = f"example {worst + 1} of the batch has a different output"
        figures = distance_text(float(row_errors[worst]), float(row_limits[worst]))
        return StepFinding(float(row_excess[worst]), reason, figures=figures)
    figures = distance_text(float(batch_error), float(batch_limit))
    return StepFinding(batch_excess, "the outputs differ", figures=figures)


def _finite_values(values: Tensor) -> Tensor:
    """Convert to float64 and zero the non-finite values, which `_comparable_mask` compares separately."""
    return values.double().nan_to_num_(0, 0, 0)


def _comparable_mask(first: Tensor, second: Tensor) -> Tensor:
    """Return a mask of the elements that are both finite, or the same non-finite value."""
    return (first.isfinite() & second.isfinite()) | (first == second) | (first.isnan() & second.isnan())


def _row_norms(values: Tensor) -> Tensor:
    """Return the L2 norm of each row."""
    norms: Tensor = torch.linalg.vector_norm(values.flatten(1) if values.dim() > 1 else values[:, None], dim=1)
    return norms


def _excess(distance: Tensor, limit: Tensor) -> Tensor:
    return torch.where(distance == 0, 0.0, distance / limit)
