"""The output layer of a language model and its cross entropy as one operator, which never holds all logits.

It takes a chunk of tokens at a time and computes their gradient at once, while their logits exist, so nothing is
computed twice. PyTorch's `linear_cross_entropy` does that too, but has neither soft-capping nor an adapter, and needs
the whole weight in the type of the input.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from .fused import IGNORED, loss_chunks
from .upcasting import has_fast_bf16


def linear_cross_entropy(
    inputs: Sequence[Tensor],
    weights: Sequence[Tensor],
    target: Tensor,
    *,
    scale: float | None = None,
    softcap: float | None = None,
) -> Tensor:
    """The float32 sum of the cross entropies of all tokens whose target is not IGNORED.

    The logits are `scale` times the sum of each `input @ weight.T`, and then `softcap * tanh(logits / softcap)`. The
    products are in the type of the inputs. A target that is no class makes the sum NaN.
    """
    operands = *inputs, *weights
    wanted = [torch.is_grad_enabled() and one.requires_grad for one in operands]
    total: Tensor = _Function.apply(target, scale, softcap, wanted, *operands)  # type: ignore[no-untyped-call]
    return total


def shapes_only(inputs: Sequence[Tensor], weights: Sequence[Tensor], target: Tensor, **_: Any) -> Tensor:
    """For fake tensors: a result of the right form that depends on the same operands."""
    return torch.stack([one.sum(dtype=torch.float32) for one in (*inputs, *weights)]).sum()


class _Function(torch.autograd.Function):
    @staticmethod
    def forward(
        ctx: Any, target: Tensor, scale: float | None, softcap: float | None, wanted: list[bool], *operands: Tensor
    ) -> Tensor:
        gradients = [
            torch.zeros(one.shape, dtype=torch.float32, device=one.device) if needed else None
            for one, needed in zip(operands, wanted, strict=True)
        ]
        head = _Head(operands, gradients, scale or 1.0, softcap)
        total = torch.zeros((), dtype=torch.float32, device=target.device)
        for tokens in _chunks(target, head.chunk_tokens):
            total = total + head.loss(tokens, target[tokens])
        ctx.save_for_backward(*gradients)
        ctx.types = [one.dtype for one in operands]
        return total

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, outer: Tensor) -> tuple[Tensor | None, ...]:
        pairs = zip(ctx.saved_tensors, ctx.types, strict=True)
        return None, None, None, None, *(None if one is None else (one * outer).to(dtype) for one, dtype in pairs)


def _chunks(target: Tensor, size: int) -> Sequence[slice | Tensor]:
    """The tokens of each chunk. A CPU skips those without a target; a GPU would have to wait for the host to do so."""
    if target.device.type != "cpu":
        return [slice(first, first + size) for first in range(0, len(target), size)]
    labelled = (target != IGNORED).nonzero()[:, 0]
    return labelled.tensor_split(-(-len(labelled) // size)) if len(labelled) else ()


class _Head:
    """Computes the loss of one chunk after another, and adds to the `gradients` that are not None."""

    def __init__(
        self, operands: Sequence[Tensor], gradients: Sequence[Tensor | None], scale: float, softcap: float | None
    ) -> None:
        terms = len(operands) // 2
        self._inputs, self._weights = operands[:terms], operands[terms:]
        self._gradients = list(zip(gradients[:terms], gradients[terms:], strict=True))
        self._differentiates = any(one is not None for one in gradients)
        self._scale, self._softcap = scale, softcap
        self._dtype, device = operands[0].dtype, operands[0].device
        self._widens = self._dtype == torch.bfloat16 and not has_fast_bf16(device)
        classes = len(self._weights[0])
        self._classes = torch.arange(classes, device=device)
        self.chunk_tokens, rows = loss_chunks(classes, sum(one.shape[1] for one in self._inputs))
        self._slices = [slice(first, first + rows) for first in range(0, classes, rows)]

    def loss(self, tokens: slice | Tensor, target: Tensor) -> Tensor:
        """Of these tokens, summed."""
        inputs = [one[tokens] for one in self._inputs]
        logits, counted = self._logits(inputs), target != IGNORED
        if self._softcap is not None:
            logits.mul_(self._scale / self._softcap).tanh_().mul_(self._softcap)
        elif self._scale != 1:
            logits.mul_(self._scale)
        logarithms = logits.log_softmax(1)
        slope = None if self._softcap is None else logits.div_(self._softcap).square_().neg_().add_(1)
        del logits
        known = target.clamp(0, len(self._classes) - 1)
        losses = torch.where(known == target, -logarithms.gather(1, known[:, None])[:, 0], math.nan)
        if self._differentiates:
            # a comparison, since deterministic scattering on a GPU sorts
            errors = logarithms.exp_().sub_((self._classes == target[:, None]).view(torch.uint8))
            errors.mul_((counted * self._scale)[:, None])
            self._add_gradients(errors if slope is None else errors.mul_(slope), inputs, tokens)
        return torch.where(counted, losses, 0.0).sum()

    def _logits(self, inputs: Sequence[Tensor]) -> Tensor:
        logits = torch.empty(len(inputs[0]), len(self._classes), dtype=torch.float32, device=self._classes.device)
        for rows in self._slices:
            logits[:, rows] = self._product(inputs[0], self._weights[0][rows].T)
            for x, weight in zip(inputs[1:], self._weights[1:], strict=True):
                logits[:, rows].add_(self._product(x, weight[rows].T))
        return logits

    def _add_gradients(self, errors: Tensor, inputs: Sequence[Tensor], tokens: slice | Tensor) -> None:
        """`errors` is the gradient of the logits."""
        for x, weight, (of_input, of_weight) in zip(inputs, self._weights, self._gradients, strict=True):
            if of_input is not None:
                total = torch.zeros_like(x, dtype=torch.float32)
                for rows in self._slices:
                    total.add_(self._product(errors[:, rows], weight[rows]))
                of_input[tokens] = total
            if of_weight is not None:
                for rows in self._slices:
                    of_weight[rows].add_(self._product(errors[:, rows].T, x))

    def _product(self, left: Tensor, right: Tensor) -> Tensor:
        left, right = left.to(self._dtype), right.to(self._dtype)
        return (left.float() @ right.float()).bfloat16() if self._widens else left @ right
