"""The output layer of a language model and its cross entropy as one operator, which never holds all logits.

It takes a chunk of tokens at a time and computes their gradient at once, while their logits exist, so nothing is
computed twice. PyTorch's `linear_cross_entropy` does that too, but has neither soft-capping nor an adapter, and needs
the whole weight in the type of the input.

Each token's loss depends only on its own row of the inputs, so that also works for a loss that weights tokens by what
it finds later, as DPO does. Only the gradient of a weight then needs the logits a second time.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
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
    per_token: bool = False,
    capacity: int | None = None,
) -> Tensor:
    """Return the float32 sum of the cross entropies of all tokens whose target is not IGNORED.

    With `per_token`, return each token's loss instead, which is 0 for ignored tokens.

    The logits are `scale` times the sum of each `input @ weight.T`, and then `softcap * tanh(logits / softcap)`. The
    products are in the type of the inputs. An out-of-range target makes the sum NaN.

    With a `capacity`, which must be at least the number of labelled tokens, only that many are computed. It is
    not an argument of the operator in a graph: a node derives it from the batch, in `labelled_tokens.py`.
    """
    if capacity is not None and capacity < len(target):
        compact, expand = _compaction(target, capacity)
        gather: Any = _Gather
        rows = [gather.apply(x, compact, expand) for x in inputs]
        labels = compact.take(target, IGNORED)
        loss = linear_cross_entropy(rows, weights, labels, scale=scale, softcap=softcap, per_token=per_token)
        return gather.apply(loss, expand, compact) if per_token else loss
    operands = *inputs, *weights
    needs_grad = [torch.is_grad_enabled() and tensor.requires_grad for tensor in operands]
    function: Any = _PerToken if per_token else _Summed
    total: Tensor = function.apply(target, scale, softcap, needs_grad, *operands)
    return total


def shapes_only(
    inputs: Sequence[Tensor], weights: Sequence[Tensor], target: Tensor, per_token: bool = False, **_: Any
) -> Tensor:
    """Return a result with the right shape, dtype and dependencies, for tracing with fake tensors."""
    total = torch.stack([tensor.sum(dtype=torch.float32) for tensor in (*inputs, *weights)]).sum()
    return total.repeat(len(target)) if per_token else total


@dataclass(frozen=True, slots=True)
class _RowSelection:
    """Names the source row for each row of a result, or that the row is only padding."""

    indices: Tensor
    is_padding: Tensor

    def take(self, source: Tensor, padding: int = 0) -> Tensor:
        mask = self.is_padding if source.dim() == 1 else self.is_padding[:, None]
        return source.index_select(0, self.indices).masked_fill_(mask, padding)


def _compaction(target: Tensor, capacity: int) -> tuple[_RowSelection, _RowSelection]:
    """Return the selection that moves the labelled tokens into `capacity` rows, and the one that moves them back."""
    has_label = target != IGNORED
    labels_so_far = has_label.cumsum(0)
    positions = torch.searchsorted(labels_so_far, torch.arange(1, capacity + 1, device=target.device))
    compact = _RowSelection(positions.clamp(max=len(target) - 1), positions == len(target))
    expand = _RowSelection((labels_so_far - 1).clamp(min=0), ~has_label)
    return compact, expand


class _Gather(torch.autograd.Function):
    """Selects rows in both passes. Autograd would scatter the gradient, which a deterministic GPU does by sorting."""

    @staticmethod
    def forward(ctx: Any, source: Tensor, selection: _RowSelection, inverse: _RowSelection) -> Tensor:
        ctx.inverse = inverse
        return selection.take(source)

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, gradient: Tensor) -> tuple[Tensor, None, None]:
        return ctx.inverse.take(gradient), None, None


class _Summed(torch.autograd.Function):
    @staticmethod
    def forward(
        ctx: Any, target: Tensor, scale: float | None, softcap: float | None, needs_grad: list[bool], *operands: Tensor
    ) -> Tensor:
        gradients = _zeros(operands, needs_grad)
        head = _Head(operands, gradients, scale or 1.0, softcap)
        total = torch.zeros((), dtype=torch.float32, device=target.device)
        for tokens in _chunks(target, head.chunk_tokens):
            total = total + head.losses(tokens, target[tokens]).sum()
        ctx.save_for_backward(*gradients)
        ctx.types = [tensor.dtype for tensor in operands]
        return total

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, grad_output: Tensor) -> tuple[Tensor | None, ...]:
        pairs = zip(ctx.saved_tensors, ctx.types, strict=True)
        return (
            None,
            None,
            None,
            None,
            *(None if tensor is None else (tensor * grad_output).to(dtype) for tensor, dtype in pairs),
        )


class _PerToken(torch.autograd.Function):
    @staticmethod
    def forward(
        ctx: Any, target: Tensor, scale: float | None, softcap: float | None, needs_grad: list[bool], *operands: Tensor
    ) -> Tensor:
        terms = len(operands) // 2
        gradients = _zeros(operands, [*needs_grad[:terms], *[False] * terms])
        head = _Head(operands, gradients, scale or 1.0, softcap)
        losses = torch.zeros(target.shape, dtype=torch.float32, device=target.device)
        for tokens in _chunks(target, head.chunk_tokens):
            losses[tokens] = head.losses(tokens, target[tokens])
        ctx.save_for_backward(*gradients[:terms], *((target, *operands) if any(needs_grad[terms:]) else ()))
        ctx.types = [tensor.dtype for tensor in operands]
        ctx.needs_grad = needs_grad
        ctx.logits = (scale or 1.0, softcap)
        return losses

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, grad_output: Tensor) -> tuple[Tensor | None, ...]:
        terms = len(ctx.types) // 2
        saved = ctx.saved_tensors
        gradients: list[Tensor | None] = [None for _ in ctx.types]
        if saved[terms:]:
            target, *operands = saved[terms:]
            gradients = _zeros(operands, [*[False] * terms, *ctx.needs_grad[terms:]])
            head = _Head(operands, gradients, *ctx.logits)
            for tokens in _chunks(target, head.chunk_tokens):
                head.losses(tokens, target[tokens], grad_output[tokens])
        gradients[:terms] = [None if tensor is None else tensor * grad_output[:, None] for tensor in saved[:terms]]
        pairs = zip(gradients, ctx.types, strict=True)
        return None, None, None, None, *(None if tensor is None else tensor.to(dtype) for tensor, dtype in pairs)


def _zeros(operands: Sequence[Tensor], needs_grad: Sequence[bool]) -> list[Tensor | None]:
    return [
        torch.zeros(tensor.shape, dtype=torch.float32, device=tensor.device) if is_needed else None
        for tensor, is_needed in zip(operands, needs_grad, strict=True)
    ]


def _chunks(target: Tensor, size: int) -> Sequence[slice | Tensor]:
    """Split the tokens into chunks. A CPU skips unlabelled tokens here, while a GPU needs a `capacity` for that."""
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
        self._inputs = operands[:terms]
        self._weights = operands[terms:]
        self._gradients = list(zip(gradients[:terms], gradients[terms:], strict=True))
        self._differentiates = any(tensor is not None for tensor in gradients)
        self._scale = scale
        self._softcap = softcap
        self._dtype = operands[0].dtype
        device = operands[0].device
        self._widens = self._dtype == torch.bfloat16 and not has_fast_bf16(device)
        classes = len(self._weights[0])
        self._classes = torch.arange(classes, device=device)
        self.chunk_tokens, rows = loss_chunks(classes, sum(tensor.shape[1] for tensor in self._inputs))
        self._slices = [slice(first, first + rows) for first in range(0, classes, rows)]

    def losses(self, tokens: slice | Tensor, target: Tensor, grad_output: Tensor | None = None) -> Tensor:
        """Return each token's loss and accumulate the gradients, scaled by `grad_output` if it is given."""
        inputs = [tensor[tokens] for tensor in self._inputs]
        logits = self._logits(inputs)
        has_label = target != IGNORED
        if self._softcap is not None:
            logits.mul_(self._scale / self._softcap).tanh_().mul_(self._softcap)
        elif self._scale != 1:
            logits.mul_(self._scale)
        log_probs = logits.log_softmax(1)
        slope = None if self._softcap is None else logits.div_(self._softcap).square_().neg_().add_(1)
        del logits
        valid_target = target.clamp(0, len(self._classes) - 1)
        losses = torch.where(valid_target == target, -log_probs.gather(1, valid_target[:, None])[:, 0], math.nan)
        if self._differentiates:
            # Build the one-hot by comparison, because a deterministic scatter on a GPU needs a sort.
            grad_logits = log_probs.exp_().sub_((self._classes == target[:, None]).view(torch.uint8))
            grad_logits.mul_((has_label * (self._scale if grad_output is None else self._scale * grad_output))[:, None])
            self._add_gradients(grad_logits if slope is None else grad_logits.mul_(slope), inputs, tokens)
        return torch.where(has_label, losses, 0.0)

    def _logits(self, inputs: Sequence[Tensor]) -> Tensor:
        logits = torch.empty(len(inputs[0]), len(self._classes), dtype=torch.float32, device=self._classes.device)
        for rows in self._slices:
            logits[:, rows] = self._product(inputs[0], self._weights[0][rows].T)
            for x, weight in zip(inputs[1:], self._weights[1:], strict=True):
                logits[:, rows].add_(self._product(x, weight[rows].T))
        return logits

    def _add_gradients(self, grad_logits: Tensor, inputs: Sequence[Tensor], tokens: slice | Tensor) -> None:
        """Accumulate the gradients of inputs and weights from the gradient of the logits."""
        for x, weight, (grad_input, grad_weight) in zip(inputs, self._weights, self._gradients, strict=True):
            if grad_input is not None:
                total = torch.zeros_like(x, dtype=torch.float32)
                for rows in self._slices:
                    total.add_(self._product(grad_logits[:, rows], weight[rows]))
                grad_input[tokens] = total
            if grad_weight is not None:
                for rows in self._slices:
                    grad_weight[rows].add_(self._product(grad_logits[:, rows].T, x))

    def _product(self, left: Tensor, right: Tensor) -> Tensor:
        left = left.to(self._dtype)
        right = right.to(self._dtype)
        return (left.float() @ right.float()).bfloat16() if self._widens else left @ right
