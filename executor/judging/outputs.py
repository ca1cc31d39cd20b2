"""Are these the outputs of that batch? The check of a prediction, across machines whose rounding differs.

They must be the juror's own within the limit that gradients have, the batch as a whole and each example by itself: who
spoils one answer of many shall not hide behind the others. Where they are not, the juror shakes its operands, and what
rounding alone brings about is forgiven; but not of a batch that it decides.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Generator

import torch
from torch import Tensor

from .arithmetic import ROUNDING_ALLOWED
from .bf16_outputs import batch_can_be_judged_in_bf16, judge_bf16_batch
from .finding import StepFinding
from .perturbation import REPETITIONS
from .port import Batches
from .rule import TENSOR_MAX, WHOLE_MAX, bounded_rounding

ROUNDING_OF_ONE = 10
"""Times the rounding that was measured, for a single example: a few numbers may all have moved little by chance."""
_OUTPUTS = "outputs"


def judge_batch(
    compute: Batches, batch: int, shown: Tensor, own: Tensor, seed: int
) -> Generator[None, None, StepFinding]:
    """Judge the outputs `shown` for `batch` by the rule of the order's precision. `own` is `compute.outputs(batch)`."""
    if compute.precision == "bf16":
        return (yield from judge_bf16_batch(compute, batch, shown, own, seed))
    return (yield from judge_outputs(lambda: compute.outputs(batch), shown, own, seed))


def batch_can_be_judged(
    compute: Batches, batch: int, own: Tensor, seed: int, repetitions: int = REPETITIONS
) -> Generator[None, None, bool]:
    """Whether that rule can tell honest outputs of `batch` from cheaper ones."""
    if compute.precision == "bf16":
        return (yield from batch_can_be_judged_in_bf16(compute, batch, own, seed))
    return (yield from outputs_can_be_judged(lambda: compute.outputs(batch), own, seed, repetitions))


def judge_outputs(
    attempt: Callable[[], Tensor], shown: Tensor, own: Tensor, seed: int
) -> Generator[None, None, StepFinding]:
    """Hold what is `shown` against the juror's `own`, which `attempt` has found; both of one type and shape, one row an
    example. Yields to show that it is alive; `seed` is the juror's secret."""
    first_look = _compare(shown, own, None)
    if first_look.excess <= 1:
        return first_look
    noise = yield from _noise(attempt, own, seed)
    return (
        StepFinding(first_look.excess, "it is numerically unstable: rounding errors dominate the result", unclear=True)
        if noise is None
        else _compare(shown, own, noise)
    )


def outputs_can_be_judged(
    attempt: Callable[[], Tensor], own: Tensor, seed: int, repetitions: int = REPETITIONS
) -> Generator[None, None, bool]:
    """Whether machines would agree about a batch. A worker looks before it binds itself to an order."""
    return (yield from _noise(attempt, own, seed, repetitions)) is not None


def _noise(
    attempt: Callable[[], Tensor], own: Tensor, seed: int, repetitions: int = REPETITIONS
) -> Generator[None, None, Tensor | None]:
    """What rounding may do to each number; None if it decides too much."""
    noise = yield from bounded_rounding(
        lambda: {_OUTPUTS: _numbers(attempt())}, {_OUTPUTS: _numbers(own)}, seed, repetitions
    )
    return None if noise is None else noise[_OUTPUTS]


def _compare(shown: Tensor, own: Tensor, noise: Tensor | None) -> StepFinding:
    """`noise`: see `_noise`."""
    mine = _numbers(own)
    apart = (_numbers(shown) - mine).abs_().masked_fill_(~_alike(shown, own), math.inf)
    each = _lengths(apart)
    beyond = apart
    allowed = mine.new_zeros(len(own))
    if noise is not None:
        beyond = (apart - ROUNDING_ALLOWED * noise).clamp_(min=0)
        allowed = ROUNDING_OF_ONE * _lengths(noise)
    whole = float(_excess(beyond.norm(), WHOLE_MAX * mine.norm()))
    alone = _excess(each, TENSOR_MAX * _lengths(mine) + allowed)
    worst = int(alone.argmax())
    if float(alone[worst]) > whole:
        return StepFinding(float(alone[worst]), f"example {worst + 1} of the batch has a different output")
    return StepFinding(whole, "the outputs differ")


def _numbers(values: Tensor) -> Tensor:
    """To count with: what is not finite must be alike, and has no size."""
    return values.double().nan_to_num_(0, 0, 0)


def _alike(one: Tensor, other: Tensor) -> Tensor:
    """Where both are finite, or the same that is not."""
    return (one.isfinite() & other.isfinite()) | (one == other) | (one.isnan() & other.isnan())


def _lengths(values: Tensor) -> Tensor:
    """Of each row."""
    lengths: Tensor = torch.linalg.vector_norm(values.flatten(1) if values.dim() > 1 else values[:, None], dim=1)
    return lengths


def _excess(distance: Tensor, limit: Tensor) -> Tensor:
    return torch.where(distance == 0, 0.0, distance / limit)
