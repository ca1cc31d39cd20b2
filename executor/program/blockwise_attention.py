"""Attention for a block of heads and queries at a time, where no fused kernel can take the whole call.

Only one block's scores and mask exist at once. Nothing of a block is saved: the backward pass computes it again,
with the same dropout mask. With dropout the blocks follow from the shapes alone, so every device draws the same masks.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import product
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable
from torch.autograd.graph import saved_tensors_hooks
from torch.backends import cuda
from torch.nn import functional
from torch.utils._python_dispatch import _disable_current_modes

from .draws import RandomStream
from .fused import QUERIES_MAX, SCORES_MAX, is_regular_attention

_Index = tuple[slice, ...]


@dataclass(frozen=True, slots=True)
class Scoring:
    """The options that determine attention weights, apart from an explicit mask."""

    scale: float | None = None
    causal: bool = False
    window: int | None = None  # sliding window of causal attention, including the query's own token
    softcap: float | None = None
    dropout: float = 0.0  # below 1


def attention(
    query: Tensor, key: Tensor, value: Tensor, mask: Tensor | None, scoring: Scoring, *, grouped: bool
) -> Tensor:
    """Compute `scaled_dot_product_attention` without dropout, in blocks if PyTorch would build large matrices."""
    if isinstance(mask, Tensor) and mask.is_cuda and mask.requires_grad and not query.requires_grad:
        query = query.detach().requires_grad_()  # CUDA's kernel saves nothing for the gradient of a mask alone
    large = is_large(query, key, value, mask, scoring, grouped=grouped)
    if large and not _is_fused(query, key, value, mask, scoring.causal):
        if not _is_fused_ungrouped(query, key, value, mask, scoring.causal):
            return blockwise_attention(query, key, value, scoring, mask=mask)
        key = _repeat_kv(key, query)
        value = _repeat_kv(value, query)
    return functional.scaled_dot_product_attention(
        query, key, value, mask, is_causal=scoring.causal, scale=scoring.scale, enable_gqa=grouped
    )


def blockwise_attention(
    query: Tensor,
    key: Tensor,
    value: Tensor,
    scoring: Scoring,
    *,
    mask: Tensor | None = None,
    sequence: Tensor | None = None,
    draws: RandomStream | None = None,
) -> Tensor:
    """Compute attention in blocks. Operands and result have the shape [rows, heads, tokens, width].

    Causal attention cannot be combined with `mask`. With `sequence` [rows, tokens], causal attention is limited to
    tokens with the same sequence ID. Dropout masks come from `draws`, or else from a stream seeded by torch's
    generator.
    """
    if not scoring.dropout:
        draws = None
    elif draws is None:
        draws = RandomStream("step", int(torch.randint(2**62, ())))
    mask = None if mask is None else mask[(None,) * (4 - mask.dim())]
    output: Tensor = _AttentionFunction.apply(scoring, draws, sequence, query, key, value, mask)  # type: ignore[no-untyped-call]
    return output


def is_large(query: Tensor, key: Tensor, value: Tensor, mask: Any, scoring: Scoring, *, grouped: bool) -> bool:
    """Return whether the call has more scores than one block holds, and can be split into blocks."""
    operands = [query, key, value] if mask is None else [query, key, value, mask]
    if not all(isinstance(operand, Tensor) for operand in operands):
        return False
    regular = is_regular_attention([operand.shape for operand in operands], causal=scoring.causal, grouped=grouped)
    return regular and math.prod(query.shape[:3]) * key.shape[2] > SCORES_MAX


def _is_fused(query: Tensor, key: Tensor, value: Tensor, mask: Tensor | None, causal: bool) -> bool:
    """Return whether PyTorch has an enabled kernel for this call that does not materialize the scores."""
    if not query.is_cuda:
        trains_mask = mask is not None and mask.requires_grad
        return bool(cuda.flash_sdp_enabled()) and query.shape[3] == value.shape[3] and not trains_mask  # type: ignore[no-untyped-call]
    call = cuda.SDPAParams(query, key, value, mask, 0.0, causal, query.shape[1] != key.shape[1])
    return cuda.can_use_flash_attention(call) or cuda.can_use_efficient_attention(call)


def _is_fused_ungrouped(query: Tensor, key: Tensor, value: Tensor, mask: Tensor | None, causal: bool) -> bool:
    """Return `_is_fused` for keys and values repeated per query head, as the memory-efficient kernel requires."""
    key, value = (operand[:, :1].expand(-1, query.shape[1], -1, -1) for operand in (key, value))
    return _is_fused(query, key, value, mask, causal)


def _repeat_kv(shared: Tensor, query: Tensor) -> Tensor:
    """Repeat grouped keys or values so that each query head has its own."""
    return shared[:, :, None].expand(-1, -1, query.shape[1] // shared.shape[1], -1, -1).flatten(1, 2)


@dataclass(frozen=True, slots=True)
class _Block:
    """A block's slices of the query and result, and of the key and value."""

    queries: _Index
    keys: _Index

    def indices(self, mask: Tensor | None) -> list[_Index]:
        """Return the block's indices into query, key, value and mask."""
        parts = zip((*self.queries, self.keys[2]), () if mask is None else mask.shape, strict=False)
        return [self.queries, self.keys, self.keys, tuple(part if size > 1 else slice(None) for part, size in parts)]


def _blocks(query: Tensor, key: Tensor, value: Tensor, mask: Tensor | None, scoring: Scoring) -> Iterator[_Block]:
    rows, heads, tokens, _ = query.shape
    kv_heads, keys = key.shape[1:3]
    group = heads // kv_heads
    if (
        query.is_cuda
        and scoring.softcap is None
        and not scoring.dropout
        and mask is None
        and _is_fused_ungrouped(query, key, value, None, False)
    ):
        # only a block's mask exists, which all heads share
        block_queries = max(1, min(QUERIES_MAX, SCORES_MAX // keys))
        block_heads = kv_heads
        block_rows = 1
    else:
        block_queries = max(1, min(QUERIES_MAX, tokens, SCORES_MAX // (group * keys)))
        block_heads = max(1, min(kv_heads, SCORES_MAX // (group * keys * block_queries)))
        block_rows = max(1, SCORES_MAX // (heads * keys * block_queries))
    for row, head, first in product(
        range(0, rows, block_rows), range(0, kv_heads, block_heads), range(0, tokens, block_queries)
    ):
        end = min(first + block_queries, tokens)
        row_slice = slice(row, row + block_rows)
        key_slice = slice(max(0, first - (scoring.window or tokens) + 1), min(end, keys) if scoring.causal else keys)
        yield _Block(
            (row_slice, slice(head * group, (head + block_heads) * group), slice(first, end)),
            (row_slice, slice(head, head + block_heads), key_slice),
        )


def _attend(
    block: _Block, scoring: Scoring, draws: RandomStream | None, sequence: Tensor | None, pieces: list[Any]
) -> Tensor:
    query: Tensor = pieces[0]
    key = _repeat_kv(pieces[1], query)
    value = _repeat_kv(pieces[2], query)
    mask = pieces[3]
    if scoring.causal:
        (rows, _, queries) = block.queries
        keys = block.keys[2]
        query_positions, key_positions = (
            torch.arange(part.start, part.stop, device=query.device) for part in (queries, keys)
        )
        mask = key_positions <= query_positions[:, None]
        if scoring.window is not None:
            mask = mask & (key_positions > query_positions[:, None] - scoring.window)
        if sequence is not None:
            mask = mask & (sequence[rows, None, queries, None] == sequence[rows, None, None, keys])
    if scoring.softcap is None and draws is None:
        return functional.scaled_dot_product_attention(query, key, value, mask, scale=scoring.scale)
    scale = query.shape[3] ** -0.5 if scoring.scale is None else scoring.scale
    scores = query.float() @ key.float().mT * (scale / (scoring.softcap or 1))
    if scoring.softcap is not None:
        scores = scores.tanh() * scoring.softcap
    probabilities = masked_softmax(scores, mask).to(value.dtype)
    del scores
    if draws is not None:
        probabilities = draws.dropout(probabilities, scoring.dropout)
    return (probabilities.float() @ value.float()).to(value.dtype)


def masked_softmax(scores: Tensor, mask: Tensor | None) -> Tensor:
    """Apply `mask` and softmax. As in `scaled_dot_product_attention`, a fully masked query gets zeros."""
    if mask is not None:
        scores = scores.masked_fill(~mask, -math.inf) if mask.dtype == torch.bool else scores + mask
    probabilities: Tensor = torch.ops.aten._safe_softmax(scores, -1)
    return probabilities


class _AttentionFunction(torch.autograd.Function):
    @staticmethod
    def forward(
        ctx: Any, scoring: Scoring, draws: RandomStream | None, sequence: Tensor | None, *operands: Any
    ) -> Tensor:
        ctx.save_for_backward(sequence, *operands)
        ctx.scoring = scoring
        ctx.draws = draws and draws.fork()
        query, _, value, _ = operands
        # Store tokens before heads, as the fused kernels do and the next layer expects.
        output: Tensor = query.new_empty(len(query), query.shape[2], query.shape[1], value.shape[3]).transpose(1, 2)
        with _as_one_kernel(operands) as (query, key, value, mask):
            for block in _blocks(query, key, value, mask, scoring):
                pairs = zip((query, key, value, mask), block.indices(mask), strict=True)
                pieces = [_piece(operand, index, False) for operand, index in pairs]
                output[block.queries] = _attend(block, scoring, draws, sequence, pieces)
        return output.detach()

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, grad_output: Tensor) -> tuple[Tensor | None, ...]:
        sequence, *saved = ctx.saved_tensors
        draws = ctx.draws and ctx.draws.fork()
        grad_indices = [index for index, needs_grad in enumerate(ctx.needs_input_grad[3:]) if needs_grad]
        # Each query is in one block. The other gradients are sums over blocks, so they need float32.
        sum_dtype = torch.promote_types(grad_output.dtype, torch.float32)
        totals = {
            index: torch.zeros_like(saved[index], dtype=sum_dtype if index else grad_output.dtype)
            for index in grad_indices
        }
        with _as_one_kernel(saved) as operands:
            query, key, value, mask = operands
            for block in _blocks(query, key, value, mask, ctx.scoring):
                indices = block.indices(mask)
                pieces = [
                    _piece(operand, indices[index], index in grad_indices) for index, operand in enumerate(operands)
                ]
                # Hide this inner graph from the saved-tensor hooks of activation recomputation.
                with torch.enable_grad(), saved_tensors_hooks(Tensor.detach, lambda saved: saved):
                    output = _attend(block, ctx.scoring, draws, sequence, pieces)
                block_gradients = torch.autograd.grad(
                    output, [pieces[index] for index in grad_indices], grad_output[block.queries]
                )
                for index, gradient in zip(grad_indices, block_gradients, strict=True):
                    totals[index][indices[index]].add_(gradient)
        gradients = [
            totals.pop(index).to(operand.dtype) if index in grad_indices else None
            for index, operand in enumerate(saved)
        ]
        return None, None, None, *gradients


@contextmanager
def _as_one_kernel(operands: Sequence[Any]) -> Iterator[Sequence[Any]]:
    """Apply a juror's perturbation to query, key and value only once, as it would be with a fused kernel.

    Perturbing every operator of every block would cost minutes of Python overhead on a long sequence.
    """
    if not torch._C._len_torch_dispatch_stack():
        yield operands
        return
    copies = [*(operand.clone() for operand in operands[:3]), operands[3]]
    with _disable_current_modes():
        yield copies


def _piece(tensor: Tensor | None, index: _Index, requires_grad: bool) -> Any:
    return None if tensor is None else tensor.detach()[index].requires_grad_(requires_grad)
