"""Tells how much of a step rounding decides because the model already fits its batch.

The gradient of a cross entropy is 1 - p. A float32 sum near 1 is rounded, and loses the terms that are tiny beside it.
That error does not shrink with 1 - p, and depends on the order of addition, so at a loss of 1e-7 two honest machines
can differ by the whole gradient.

A tiny gradient or a large rounding error is no sign of such a batch, since a worker can cause either by one false step.
The sign is that this error, in the rows that the model is sure of, makes up a noticeable share of the loss, and that
no loss is left if those rows are made certain. The second condition singles out the softmax of the loss itself: crafted
weights can amplify the error of an earlier layer's, but cannot make the loss of a model that fits nothing vanish.

For each per cent by which the error changes the loss, the tolerance may exceed its usual cap by 25 % of the gradient. A
worker cannot raise the cap by a false step that shrinks the gradient, inflates its rounding error, or pushes the loss
below about 10⁻⁸, where p is exactly 1 on every device. After any of these, it must still compute the later steps,
except for the gradients of up to half of the tensors, if it has made them all rounding.

Computing 1 - p exactly would keep these steps provable, but the results would differ from PyTorch's.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode

from ...protocol.errors import OrderAtFault

SOFTMAX_OPERATIONS = "_log_softmax", "_softmax"
GRADIENT_SENSITIVITY = 25
"""The multiple of the error's share of the loss by which a gradient may differ. GPT-2's differs by up to four."""
LOSS_ERROR_MAX = 1e-4  # More of a loss's change is not counted, since crafted weights can amplify an earlier softmax's.
UNAMPLIFIED_ALLOWANCE = 0.15  # The lost terms alone move a gradient this far, whatever the scale of its loss.
_CONFIDENCE_MIN = 0.9
_CERTAINTY_MIN = 0.99  # Rows above this are made certain, which hardly changes the attention of earlier layers.
_CERTAIN_LOSS_SHARE_MAX = 1e-6  # of the loss, that may be left then
_ULP_OF_ONE = 2.0**-23
AVX2_LOST_SHARE = 1 / 8
AVX512_LOST_SHARE = 1 / 16
"""The shares of a row's tiny terms that a sum loses. A GPU loses almost none."""


def fit_allowance(compute_loss: Callable[[], float]) -> float:
    """Return the share of a step's gradient that may be rounding because the model fits the batch. Usually it is 0."""
    try:
        loss = compute_loss()
        with _ChangedSoftmax(_with_rounded_sums):
            rounded_loss = compute_loss()
    except OrderAtFault:
        return 0.0
    if not 0 <= loss < rounded_loss:
        return 0.0
    allowance = GRADIENT_SENSITIVITY * (rounded_loss - loss) / rounded_loss
    allowance = min(allowance, max(UNAMPLIFIED_ALLOWANCE, GRADIENT_SENSITIVITY * LOSS_ERROR_MAX / rounded_loss))
    if allowance > UNAMPLIFIED_ALLOWANCE and not _vanishes_if_certain(compute_loss, rounded_loss):
        return UNAMPLIFIED_ALLOWANCE
    return allowance


def _vanishes_if_certain(compute_loss: Callable[[], float], loss: float) -> bool:
    try:
        with _ChangedSoftmax(_with_certain_rows):
            return abs(compute_loss()) <= _CERTAIN_LOSS_SHARE_MAX * loss
    except OrderAtFault:
        return False


def add_error_of_sums(
    name: str, result: Tensor, dim: int, rounding: Callable[[Tensor], Tensor | float], lost_share: float
) -> Tensor:
    """Lower the probabilities of each confident row in the result of a softmax, in place.

    `rounding` gives the rounding error of the sums, shaped like its argument. The loss of tiny terms is added to it.
    """
    if result.dtype != torch.float32 or not result.numel():
        return result
    is_log = name == "_log_softmax"
    probabilities = result.exp() if is_log else result.clone()
    largest = probabilities.amax(dim, keepdim=True)
    tiny_terms = -torch.threshold_(probabilities.neg_(), -_ULP_OF_ONE / 2, 0).sum(dim, keepdim=True)
    is_one_everywhere = (largest == 1) & (tiny_terms < _ULP_OF_ONE / 4)
    error = torch.where(
        (largest > _CONFIDENCE_MIN) & ~is_one_everywhere, lost_share * tiny_terms + rounding(largest), 0
    )
    return result.sub_(error) if is_log else result.mul_(1 - error)


def _with_rounded_sums(name: str, result: Tensor, logits: Tensor, dim: Any) -> Tensor:
    if name in SOFTMAX_OPERATIONS:
        return add_error_of_sums(name, result, dim, lambda _: _ULP_OF_ONE, AVX512_LOST_SHARE)
    is_confident = (logits.amax(dim).view_as(result) - result).exp() > _CONFIDENCE_MIN
    return result + is_confident * _ULP_OF_ONE * (1 + result.abs())  # It is rounded at the size of the largest logit.


def _with_certain_rows(name: str, result: Tensor, logits: Tensor, dim: Any) -> Tensor:
    if name == "logsumexp":
        largest = logits.amax(dim).view_as(result)
        return torch.where((largest - result).exp() > _CERTAINTY_MIN, largest, result)
    if name == "_log_softmax":
        return result.masked_fill_(result > math.log(_CERTAINTY_MIN), 0)
    is_certain = result > _CERTAINTY_MIN
    smallest = torch.finfo(result.dtype).tiny  # Unlike 0, it has a logarithm.
    return result.masked_fill_(is_certain.any(dim, keepdim=True), smallest).masked_fill_(is_certain, 1)


class _ChangedSoftmax(TorchDispatchMode):  # type: ignore[no-untyped-call]
    """A dispatch mode that passes the result of each softmax and `logsumexp` through `change`, and nothing else."""

    def __init__(self, change: Callable[[str, Tensor, Tensor, Any], Tensor]) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._change = change

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False  # see `PerturbedOperands`

    def __torch_dispatch__(
        self, func: Any, types: Sequence[type], args: tuple[Any, ...] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        result = func(*args, **(kwargs or {}))
        name = func.overloadpacket.__name__
        if name in (*SOFTMAX_OPERATIONS, "logsumexp") and args[0].numel():
            return self._change(name, result, args[0], args[1])
        return result
