"""Verifies a single training step across machines that round differently.

The worker reveals the gradient that it passed to its optimizer. The new optimizer state and weights must follow from it
(see `update.py`), and it must match the juror's gradient both overall and per tensor. Without the per-tensor check, a
worker could shrink the last layer until all other gradients are negligible, and skip the backward pass.

The juror tries its cheapest comparison first, and computes more only while the step does not pass. Nothing here depends
on the shapes of tensors, so it may pass a sample of each.

The limits of bf16 also depend on how far the gradient of half a batch lies from the whole batch's. A step beyond the
limits of float32 passes at once only within a quarter of that distance. The measured limit is cut to half that
distance, but never below 1.3 times the rounding error. A tensor's limit is at least four times its own error, so a
tensor whose gradient is both tiny and mostly rounding is not checked.

A juror measures the rounding error by repeating the step up to eight times, with all operands and each softmax's sum
slightly perturbed. It confirms every refusal on a second code path. A float32 tensor whose gradient is all rounding,
such as a bias before a normalization, is not checked. If most tensors pass only for that reason, the step is not
approved.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator
from dataclasses import replace
from functools import cache
from typing import TypeVar

import numpy as np
import torch
from torch import Tensor
from torch.utils._python_dispatch import _disable_current_modes

from ...protocol.errors import OrderAtFault
from ...protocol.units import Precision
from ..optimizers.rounding import UNDERFLOW
from .arithmetic import l2_norm, l2_norms, running_mean_allowance, select_parts, ulp
from .bf16_tolerance import is_verifiable_in_bf16, judge_bf16
from .finding import StepFinding as StepFinding
from .fitted_batches import fit_allowance
from .float32_tolerance import is_verifiable_in_float32, judge_float32
from .perturbation import REPETITIONS, count_failures, run_perturbed
from .port import State, TrainingPort
from .subject import Distances, Subject, excess_of
from .update import check_update

WHOLE_MAX = 4e-3
"""The L2 distance between the gradients that always passes, relative to the juror's; see docs/reference/figures.md."""
PART_MAX = 2e-2
"""The same for each tensor's gradient, and for each buffer relative to its change in the step."""
BF16_CLOSE_MAX = 0.1
"""The relative distance between two bf16 gradients that passes without the float32 reference, which costs most."""
BF16_CLOSE_HALF_BATCH_SHARE = 0.25  # It must also be at most this share of half a batch's distance.
TENSOR_CHECKED_MAX = 0.5  # A float32 tensor that passes at a larger relative distance is as good as unchecked.
_MOSTLY_ROUNDING = "it is numerically unstable: rounding errors dominate the gradients of most tensors"

Y = TypeVar("Y")
S = TypeVar("S")


def judge_step(
    compute: TrainingPort,
    step: int,
    before: State,
    after: State,
    gradient: State | None,
    seed: int,
    fetch_masks: Callable[[], Generator[Y, S, TrainingPort]],
    *,
    enough: float = 1.0,
) -> Generator[Y | None, S, StepFinding]:
    """Verify the transition from `before` to `after`, which also holds the worker's gradient."""
    update = check_update(compute.optimizer(step), before, after)
    if update.invalid:
        return update
    finding = yield from judge_gradient(compute, step, before, after, gradient, seed, fetch_masks, enough=enough)
    return replace(finding, excess=max(finding.excess, update.excess))


def judge_gradient(
    compute: TrainingPort,
    step: int,
    before: State,
    after: State,
    gradient: State | None,
    seed: int,
    fetch_masks: Callable[[], Generator[Y, S, TrainingPort]],
    *,
    enough: float = 1.0,
) -> Generator[Y | None, S, StepFinding]:
    """Verify the worker's gradient and buffers in `after`. Yields None as a heartbeat.

    `gradient` is the juror's result from `attempt_gradient`. `seed` must be secret, so that a worker cannot prepare for
    it. `fetch_masks` returns `compute` with the worker's activation masks; see `TrainingPort.with_masks`.

    Each further measurement can only widen the tolerance, and a juror stops as soon as the step passes. To learn the
    real margin, pass a small `enough`: the measurements then go on until the step takes at most this share.
    """
    if gradient is None:
        failure_count = yield from count_failures(lambda: compute.gradient(before, step), seed)
        return StepFinding(math.inf, "this step fails when it is recomputed", unverifiable=failure_count < REPETITIONS)
    subject = _subject(compute, step, before, gradient)
    distances = subject.distances(after, gradient)
    excess = excess_of(distances, subject.fixed_limits)
    if excess > enough and compute.precision == "bf16":
        yield None
        excess = min(excess, _excess_without_reference(subject, distances))
    elif excess > enough and compute.has_edges:
        masked_compute = yield from fetch_masks()
        # A crafted state can make every activation look close to a kink, and a worker that could then choose all masks
        # could skip the work. So masks apply only where perturbation really moves a value that far.
        if (yield from run_perturbed(lambda: masked_compute.measure_sensitivity(before, step), seed)):
            distances = subject.distances(after, attempt_gradient(masked_compute, before, step) or gradient)
        excess = min(excess, excess_of(distances, subject.fixed_limits))
    if excess <= enough:
        return StepFinding(excess)
    if compute.precision == "bf16":
        finding = yield from judge_bf16(subject, after, seed, enough)
    else:
        finding = yield from judge_float32(subject, distances, seed, enough)
        if finding.is_approved and _is_mostly_unchecked(subject, distances, len(select_parts(gradient, "g"))):
            finding = StepFinding(finding.excess, _MOSTLY_ROUNDING, unverifiable=True)
    is_closer = finding.is_approved and finding.excess < excess
    return StepFinding(excess) if excess <= 1 and not is_closer else finding


def can_be_judged(
    compute: TrainingPort,
    step: int,
    state: State,
    seed: int,
    repetitions: int = REPETITIONS,
    gradient: State | None = None,
) -> Generator[None, None, bool]:
    """Return whether different machines would agree on `step`.

    A worker checks this before accepting an order. Pass the step's `gradient` if it is already computed.
    """
    gradient = gradient or attempt_gradient(compute, state, step)
    if gradient is None:
        return False
    is_verifiable = is_verifiable_in_bf16 if compute.precision == "bf16" else is_verifiable_in_float32
    return (yield from is_verifiable(_subject(compute, step, state, gradient), seed, repetitions))


def why_unverifiable(precision: Precision, unit: str) -> str:
    """Return the reason for declining an order whose first step or batch cannot be verified."""
    if precision == "bf16":
        return "it cannot be verified in bf16, since half of a batch would pass for the whole: use float32"
    return f"its first {unit} is numerically unstable (rounding errors dominate the result), so it cannot be verified"


def attempt_gradient(compute: TrainingPort, state: State, step: int) -> State | None:
    """Return the juror's own gradient, or None if the step fails or the gradient is not finite."""
    try:
        return if_finite(compute.gradient(state, step))
    except OrderAtFault:
        return None


def if_finite(gradient: State) -> State | None:
    return gradient if math.isfinite(l2_norm(gradient)) else None


def _is_mostly_unchecked(subject: Subject[State], distances: Distances, tensor_count: int) -> bool:
    """Return whether most tensors pass only because their gradients are all rounding.

    Some always are, such as a bias before a normalization. A worker could make all but the last layer's so.
    """
    sizes = subject.sizes[1 : 1 + tensor_count]
    tensor_distances = distances[1 : 1 + tensor_count]

    def is_majority_beyond(share: float) -> bool:
        return bool(2 * np.count_nonzero(tensor_distances > share * sizes) > np.count_nonzero(sizes + tensor_distances))

    return is_majority_beyond(TENSOR_CHECKED_MAX) and is_majority_beyond(TENSOR_CHECKED_MAX + subject.fit_allowance())


def _excess_without_reference(subject: Subject[State], distances: Distances) -> float:
    """Return the excess over the tolerance within which two bf16 gradients count as the same."""
    try:
        half_batch_distance = subject.distances(subject.variant("half batch"), subject.own)[0]
    except OrderAtFault:
        return math.inf
    limits = BF16_CLOSE_MAX / WHOLE_MAX * subject.fixed_limits
    limits[0] = min(limits[0], BF16_CLOSE_HALF_BATCH_SHARE * half_batch_distance)
    return excess_of(distances, limits)


def _subject(compute: TrainingPort, step: int, before: State, gradient: State) -> Subject[State]:
    tensors = list(select_parts(gradient, "g"))
    buffers = list(select_parts(gradient, "b"))
    norms = l2_norms(gradient[name] for name in tensors)
    changes = l2_norms(gradient[name].double() - before[name].double() for name in buffers)
    sizes = np.array([math.hypot(*norms), *norms, *changes])
    underflow = UNDERFLOW * np.sqrt([gradient[name].numel() for name in tensors])

    def distances(result: State, reference: State) -> Distances:
        errors = np.maximum(l2_norms(result[name] - reference[name] for name in tensors) - underflow, 0)
        buffer_errors = l2_norms(_buffer_error(name, before, result, reference) for name in buffers)
        return np.array([math.hypot(*errors), *errors, *buffer_errors])

    @cache
    def steady_compute() -> TrainingPort:
        """Hold the juror's own activation masks fixed, so that a worker's cannot make the step look unstable."""
        if compute.precision == "bf16" or not compute.has_edges:
            return compute
        with _disable_current_modes():
            return compute.with_masks(compute.sides(before, step, cautious=True))

    return Subject(
        names=[
            "the gradient",
            *(f"the gradient of {name[2:]}" for name in tensors),
            *(f"the buffer {name[2:]}" for name in buffers),
        ],
        own=gradient,
        sizes=sizes,
        relative_limits=np.array([WHOLE_MAX, *[PART_MAX] * (len(sizes) - 1)]),
        error_shares=np.array([0, *norms, *[0] * len(buffers)]) / (sizes[0] or 1),
        distances=distances,
        recompute=lambda: steady_compute().gradient(before, step),
        variant=lambda name: compute.variant(name).gradient(before, step),
        fit_allowance=cache(lambda: fit_allowance(lambda: compute.loss(before, step))),
    )


def _buffer_error(name: str, before: State, result: State, reference: State) -> Tensor:
    """Return each element's distance from the reference, less the rounding error of storing it."""
    errors = (result[name].double() - reference[name].double()).abs_()
    if not reference[name].is_floating_point():
        return errors
    largest = torch.maximum(before[name].abs(), reference[name].abs()).float()
    return (errors - 2 * ulp(largest) - running_mean_allowance(reference, name)).clamp_(min=0)
