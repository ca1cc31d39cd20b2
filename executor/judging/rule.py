"""Is this the state after that one? The check of a single step, across machines whose rounding differs.

The worker shows the gradient that entered its optimizer. Moments and weights must follow from it (`update.py`), and it
must be the juror's own gradient, overall and in each tensor: otherwise a worker could shrink the last layer until the
gradients of all others no longer count, and skip the backward pass. All arithmetic here is float64.

These are the limits of float32. Steps of a bf16 order enter here too, and go on to `bf16_steps.py`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator, Iterator
from dataclasses import replace
from typing import TypeVar

import torch

from ...protocol.errors import OrderAtFault
from ...protocol.units import Precision
from ..optimizers.rounding import UNDERFLOW
from .arithmetic import (
    ROUNDING_ALLOWED,
    batches,
    chunks,
    length,
    means_rounding,
    of_kinds,
    piece_lengths,
    ulp,
)
from .bf16_steps import can_be_judged_in_bf16, judge_bf16_gradient
from .finding import StepFinding as StepFinding
from .perturbation import REPETITIONS, failures, rounding, run_perturbed
from .port import State, TrainingPort
from .update import check_update

WHOLE_MAX = 1e-4
"""Distance of the two gradients, of the juror's length. docs/figures.md has the calibration."""
TENSOR_MAX = 1e-3  # the same within each tensor
BUFFERS_MAX = 1e-3  # distance of the buffers, of their change. Honest: 3e-4 at most.
NOISE_MAX = 0.02  # share of the gradient that rounding may decide. Honest: 0.013 at most. Beyond, anything would pass.

Y = TypeVar("Y")
S = TypeVar("S")


def judge_step(
    compute: TrainingPort,
    step: int,
    before: State,
    after: State,
    gradient: State | None,
    seed: int,
    elsewhere: Callable[[], Generator[Y, S, TrainingPort]],
) -> Generator[Y | None, S, StepFinding]:
    """Judge `step` from the state `before` it to the one `after` it, which holds the worker's gradient too."""
    update = check_update(compute.optimizer(step), before, after)
    if update.false:
        return update
    finding = yield from judge_gradient(compute, step, before, after, gradient, seed, elsewhere)
    return replace(finding, excess=max(finding.excess, update.excess))


def judge_gradient(
    compute: TrainingPort,
    step: int,
    before: State,
    after: State,
    gradient: State | None,
    seed: int,
    elsewhere: Callable[[], Generator[Y, S, TrainingPort]],
) -> Generator[Y | None, S, StepFinding]:
    """Judge the worker's gradient and buffers, which are in `after`; yields None to show that it is alive.

    `gradient` is what `attempt_gradient` found at `before`. `seed` is the juror's own: nobody can prepare for it.
    `elsewhere` gives `compute` with the sides on which numbers fell for the worker, see `TrainingPort.taking`.
    """
    if gradient is None:
        failed = yield from failures(lambda: compute.gradient(before, step), seed)
        return StepFinding(math.inf, "this step fails when it is recomputed", unclear=failed < REPETITIONS)
    if compute.precision == "bf16":
        return (yield from judge_bf16_gradient(compute, step, before, after, gradient, seed))
    first_look = _compare(before, after, gradient, None)
    if first_look.excess <= 1:
        return first_look
    fallen = gradient
    if compute.edged:
        there = yield from elsewhere()
        # a state may be so made that all numbers look near an edge: whoever chose their sides could leave out the work
        if (yield from run_perturbed(lambda: there.sway(before, step), seed)):
            fallen = attempt_gradient(there, before, step) or gradient
        second_look = _compare(before, after, fallen, None)
        if second_look.excess <= 1:
            return second_look
    # of the juror's own sides: strange ones must not make a step unclear
    noise = yield from _bounded_rounding(compute, step, before, gradient, seed)
    if noise is None:
        return StepFinding(
            first_look.excess, "it is numerically unstable: rounding errors dominate the result", unclear=True
        )
    return _compare(before, after, fallen, noise)


def can_be_judged(
    compute: TrainingPort,
    step: int,
    state: State,
    seed: int,
    repetitions: int = REPETITIONS,
    gradient: State | None = None,
) -> Generator[None, None, bool]:
    """Whether machines would agree about `step` from `state`. A worker looks before it binds itself to an order.

    Pass the step's `gradient` if it is already computed.
    """
    gradient = gradient or attempt_gradient(compute, state, step)
    if gradient is None:
        return False
    if compute.precision == "bf16":
        return (yield from can_be_judged_in_bf16(compute, step, state, gradient, seed, repetitions))
    return (yield from _bounded_rounding(compute, step, state, gradient, seed, repetitions)) is not None


def why_unverifiable(precision: Precision, unit: str) -> str:
    """The reason to decline an order whose first step or batch cannot be judged."""
    if precision == "bf16":
        return "it cannot be verified in bf16, since half of a batch would pass for the whole: use float32"
    return f"its first {unit} is numerically unstable (rounding errors dominate the result), so it cannot be verified"


def _bounded_rounding(
    compute: TrainingPort, step: int, state: State, gradient: State, seed: int, repetitions: int = REPETITIONS
) -> Generator[None, None, State | None]:
    """What rounding may do to each number of the gradient and the buffers, edges apart; None if it decides too much
    of the gradient."""
    try:
        settled = compute.taking(compute.sides(state, step, cautious=True)) if compute.edged else compute
    except OrderAtFault:
        return None
    found = {name: value for name, value in gradient.items() if value.is_floating_point()}
    return (yield from bounded_rounding(lambda: settled.gradient(state, step), found, seed, repetitions))


def bounded_rounding(
    attempt: Callable[[], State], found: State, seed: int, repetitions: int = REPETITIONS
) -> Generator[None, None, State | None]:
    """The same of whatever `attempt` has `found`."""
    noise = yield from rounding(attempt, found, seed, repetitions)
    bounded = [name for name in found if not name.startswith("b.")]  # a forged buffer saves no work
    if noise is None:
        return None
    moved, size = (length({name: table[name] for name in bounded}) for table in (noise, found))
    return noise if moved <= NOISE_MAX * size else None


def attempt_gradient(compute: TrainingPort, state: State, step: int) -> State | None:
    """The juror's own gradient; None where it cannot be computed or is not finite."""
    try:
        gradient = compute.gradient(state, step)
    except OrderAtFault:
        return None
    return gradient if math.isfinite(length(gradient)) else None


def _compare(before: State, after: State, gradient: State, noise: State | None) -> StepFinding:
    """`noise` is what rounding may do to each number of the juror's `gradient`, if that was measured."""
    distances = dict(_distances(after, gradient, noise))
    apart, size = (math.hypot(*column) for column in zip(*distances.values(), strict=True))
    tensors = [(_ratio(*pair) / TENSOR_MAX, f"the gradient of {name[2:]} differs") for name, pair in distances.items()]
    whole = _ratio(apart, size) / WHOLE_MAX, "the gradient differs"
    return _worst([whole, *tensors, *_buffers(before, after, gradient, noise)])


def _distances(shown: State, own: State, noise: State | None) -> Iterator[tuple[str, tuple[float, ...]]]:
    """For each tensor: the distance of the two gradients beyond what rounding explains, and the length of `own`."""
    sizes = {name: value.numel() for name, value in of_kinds(own, "g").items()}
    for names in batches(sizes):
        sums: list[tuple[float, ...]] = [(0.0, 0.0)] * len(names)
        for rows in chunks([[table[name] for name in names] for table in (shown, own, noise) if table is not None]):
            allowed = UNDERFLOW if noise is None else UNDERFLOW + ROUNDING_ALLOWED * rows[2]
            beyond = ((rows[0] - rows[1]).abs_() - allowed).clamp_(min=0)
            lengths = piece_lengths([beyond, rows[1]], [min(sizes[name], len(beyond)) for name in names])
            sums = [tuple(map(math.hypot, *pair)) for pair in zip(sums, lengths, strict=True)]
        yield from zip(names, sums, strict=True)


def _buffers(before: State, after: State, gradient: State, noise: State | None) -> Iterator[tuple[float, str]]:
    buffers = [name for name in gradient if name.startswith("b.")]
    for name in buffers:
        if not gradient[name].is_floating_point() and not torch.equal(after[name], gradient[name]):
            yield math.inf, f"the buffer {name[2:]} differs"
    names = [name for name in buffers if gradient[name].is_floating_point()]
    if not names:
        return
    rows = torch.stack([torch.cat([table[name].reshape(-1) for name in names]) for table in (before, after, gradient)])
    old, shown, own = rows.double().unbind()
    allowed = 2 * ulp(rows[:2].abs().amax(0)) + means_rounding(gradient, names)
    if noise is not None:
        allowed += ROUNDING_ALLOWED * torch.cat([noise[name].reshape(-1) for name in names]).nan_to_num(0, 0, 0)
    beyond = ((shown - own).abs_() - allowed).clamp_(min=0)
    sizes = [gradient[name].numel() for name in names]
    for name, (apart, moved) in zip(names, piece_lengths([beyond, own - old], sizes), strict=True):
        yield _ratio(apart, moved) / BUFFERS_MAX, f"the buffer {name[2:]} differs"


def _worst(measures: list[tuple[float, str]]) -> StepFinding:
    """The largest excess, and the first reason to call the step false."""
    reasons = (reason for excess, reason in measures if not excess <= 1)
    return StepFinding(max(math.inf if math.isnan(excess) else excess for excess, _ in measures), next(reasons, ""))


def _ratio(part: float, whole: float) -> float:
    return 0.0 if part == 0 else part / whole if whole > 0 else math.inf
