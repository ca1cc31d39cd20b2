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
    """Which keys a query sees, beside what a mask says, and how it weighs them."""

    scale: float | None = None
    causal: bool = False
    window: int | None = None  # of causal attention: how many tokens a query sees, itself included
    softcap: float | None = None
    dropout: float = 0.0  # below 1


def attention(
    query: Tensor, key: Tensor, value: Tensor, mask: Tensor | None, scoring: Scoring, *, grouped: bool
) -> Tensor:
    """`scaled_dot_product_attention` without dropout, in blocks where PyTorch would hold large matrices."""
    if isinstance(mask, Tensor) and mask.is_cuda and mask.requires_grad and not query.requires_grad:
        query = query.detach().requires_grad_()  # CUDA's kernel saves nothing for the gradient of a mask alone
    large = is_large(query, key, value, mask, scoring, grouped=grouped)
    if large and not _is_fused(query, key, value, mask, scoring.causal):
        if not _is_fused_ungrouped(query, key, value, mask, scoring.causal):
            return blockwise_attention(query, key, value, scoring, mask=mask)
        key = _repeated(key, query)
        value = _repeated(value, query)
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
    """Operands and result are [rows, heads, tokens, width]. Attention is either causal or has a `mask`, or neither.
    With `sequence` [rows, tokens], a query of causal attention sees only keys with its own number.
    Dropout takes its masks from `draws`, or else from a stream that torch's generator seeds."""
    if not scoring.dropout:
        draws = None
    elif draws is None:
        draws = RandomStream("step", int(torch.randint(2**62, ())))
    mask = None if mask is None else mask[(None,) * (4 - mask.dim())]
    mixed: Tensor = _AttentionFunction.apply(scoring, draws, sequence, query, key, value, mask)  # type: ignore[no-untyped-call]
    return mixed


def is_large(query: Tensor, key: Tensor, value: Tensor, mask: Any, scoring: Scoring, *, grouped: bool) -> bool:
    """Whether the call has more scores than one block, and can be cut into blocks."""
    operands = [query, key, value] if mask is None else [query, key, value, mask]
    if not all(isinstance(one, Tensor) for one in operands):
        return False
    regular = is_regular_attention([one.shape for one in operands], causal=scoring.causal, grouped=grouped)
    return regular and math.prod(query.shape[:3]) * key.shape[2] > SCORES_MAX


def _is_fused(query: Tensor, key: Tensor, value: Tensor, mask: Tensor | None, causal: bool) -> bool:
    """Whether PyTorch has a kernel for this call that holds no matrix, and may use it now."""
    if not query.is_cuda:
        trains_mask = mask is not None and mask.requires_grad
        return bool(cuda.flash_sdp_enabled()) and query.shape[3] == value.shape[3] and not trains_mask  # type: ignore[no-untyped-call]
    call = cuda.SDPAParams(query, key, value, mask, 0.0, causal, query.shape[1] != key.shape[1])
    return cuda.can_use_flash_attention(call) or cuda.can_use_efficient_attention(call)


def _is_fused_ungrouped(query: Tensor, key: Tensor, value: Tensor, mask: Tensor | None, causal: bool) -> bool:
    """The same with a key and a value for each head of the query, as the memory-efficient kernel needs them."""
    key, value = (one[:, :1].expand(-1, query.shape[1], -1, -1) for one in (key, value))
    return _is_fused(query, key, value, mask, causal)


def _repeated(shared: Tensor, query: Tensor) -> Tensor:
    """A key or value for each head of the query."""
    return shared[:, :, None].expand(-1, -1, query.shape[1] // shared.shape[1], -1, -1).flatten(1, 2)


@dataclass(frozen=True, slots=True)
class _Block:
    """Where a block lies in the query and the result, and in the key and the value."""

    queries: _Index
    keys: _Index

    def indices(self, mask: Tensor | None) -> list[_Index]:
        """Into query, key, value and mask."""
        parts = zip((*self.queries, self.keys[2]), () if mask is None else mask.shape, strict=False)
        return [self.queries, self.keys, self.keys, tuple(part if side > 1 else slice(None) for part, side in parts)]


def _blocks(query: Tensor, key: Tensor, value: Tensor, mask: Tensor | None, scoring: Scoring) -> Iterator[_Block]:
    rows, heads, tokens, _ = query.shape
    shared, keys = key.shape[1:3]
    group = heads // shared
    if (
        query.is_cuda
        and scoring.softcap is None
        and not scoring.dropout
        and mask is None
        and _is_fused_ungrouped(query, key, value, None, False)
    ):
        # only a block's mask exists, which all heads share
        at_once = max(1, min(QUERIES_MAX, SCORES_MAX // keys))
        heads_at_once = shared
        rows_at_once = 1
    else:
        at_once = max(1, min(QUERIES_MAX, tokens, SCORES_MAX // (group * keys)))
        heads_at_once = max(1, min(shared, SCORES_MAX // (group * keys * at_once)))
        rows_at_once = max(1, SCORES_MAX // (heads * keys * at_once))
    for row, head, first in product(
        range(0, rows, rows_at_once), range(0, shared, heads_at_once), range(0, tokens, at_once)
    ):
        end = min(first + at_once, tokens)
        some_rows = slice(row, row + rows_at_once)
        seen = slice(max(0, first - (scoring.window or tokens) + 1), min(end, keys) if scoring.causal else keys)
        yield _Block(
            (some_rows, slice(head * group, (head + heads_at_once) * group), slice(first, end)),
            (some_rows, slice(head, head + heads_at_once), seen),
        )


def _attend(
    block: _Block, scoring: Scoring, draws: RandomStream | None, sequence: Tensor | None, pieces: list[Any]
) -> Tensor:
    query: Tensor = pieces[0]
    key = _repeated(pieces[1], query)
    value = _repeated(pieces[2], query)
    mask = pieces[3]
    if scoring.causal:
        (rows, _, queries) = block.queries
        keys = block.keys[2]
        own, other = (torch.arange(part.start, part.stop, device=query.device) for part in (queries, keys))
        mask = other <= own[:, None]
        if scoring.window is not None:
            mask = mask & (other > own[:, None] - scoring.window)
        if sequence is not None:
            mask = mask & (sequence[rows, None, queries, None] == sequence[rows, None, None, keys])
    if scoring.softcap is None and draws is None:
        return functional.scaled_dot_product_attention(query, key, value, mask, scale=scoring.scale)
    scale = query.shape[3] ** -0.5 if scoring.scale is None else scoring.scale
    scores = query.float() @ key.float().mT * (scale / (scoring.softcap or 1))
    if scoring.softcap is not None:
        scores = scores.tanh() * scoring.softcap
    shares = masked_softmax(scores, mask).to(value.dtype)
    del scores
    if draws is not None:
        shares = draws.dropout(shares, scoring.dropout)
    return (shares.float() @ value.float()).to(value.dtype)


def masked_softmax(scores: Tensor, mask: Tensor | None) -> Tensor:
    """As in `scaled_dot_product_attention`, a query that sees no key gets zeros."""
    if mask is not None:
        scores = scores.masked_fill(~mask, -math.inf) if mask.dtype == torch.bool else scores + mask
    shares: Tensor = torch.ops.aten._safe_softmax(scores, -1)
    return shares


class _AttentionFunction(torch.autograd.Function):
    @staticmethod
    def forward(
        ctx: Any, scoring: Scoring, draws: RandomStream | None, sequence: Tensor | None, *operands: Any
    ) -> Tensor:
        ctx.save_for_backward(sequence, *operands)
        ctx.scoring, ctx.draws = scoring, draws and draws.fork()
        query, _, value, _ = operands
        # tokens before heads, as the fused kernels have it and the next layer reads it
        mixed: Tensor = query.new_empty(len(query), query.shape[2], query.shape[1], value.shape[3]).transpose(1, 2)
        with _as_one_kernel(operands) as (query, key, value, mask):
            for block in _blocks(query, key, value, mask, scoring):
                pairs = zip((query, key, value, mask), block.indices(mask), strict=True)
                pieces = [_piece(one, at, False) for one, at in pairs]
                mixed[block.queries] = _attend(block, scoring, draws, sequence, pieces)
        return mixed.detach()

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, outer: Tensor) -> tuple[Tensor | None, ...]:
        sequence, *saved = ctx.saved_tensors
        draws = ctx.draws and ctx.draws.fork()
        wanted = [at for at, needed in enumerate(ctx.needs_input_grad[3:]) if needed]
        # a query lies in one block, and the others are sums over several
        wide = torch.promote_types(outer.dtype, torch.float32)
        totals = {at: torch.zeros_like(saved[at], dtype=wide if at else outer.dtype) for at in wanted}
        with _as_one_kernel(saved) as operands:
            query, key, value, mask = operands
            for block in _blocks(query, key, value, mask, ctx.scoring):
                indices = block.indices(mask)
                pieces = [_piece(one, indices[at], at in wanted) for at, one in enumerate(operands)]
                # the hooks of whoever recomputes the whole step must not see this small graph
                with torch.enable_grad(), saved_tensors_hooks(Tensor.detach, lambda saved: saved):
                    mixed = _attend(block, ctx.scoring, draws, sequence, pieces)
                found = torch.autograd.grad(mixed, [pieces[at] for at in wanted], outer[block.queries])
                for at, gradient in zip(wanted, found, strict=True):
                    totals[at][indices[at]].add_(gradient)
        gradients = [totals.pop(at).to(one.dtype) if at in wanted else None for at, one in enumerate(saved)]
        return None, None, None, *gradients


@contextmanager
def _as_one_kernel(operands: Sequence[Any]) -> Iterator[Sequence[Any]]:
    """A juror's perturbation reaches query, key and value once, through their copies, as it does with a fused kernel.
    In every operator of every block, it would cost a long sequence minutes of Python."""
    if not torch._C._len_torch_dispatch_stack():
        yield operands
        return
    copies = [*(one.clone() for one in operands[:3]), operands[3]]
    with _disable_current_modes():
        yield copies


def _piece(whole: Tensor | None, index: _Index, differentiated: bool) -> Any:
    return None if whole is None else whole.detach()[index].requires_grad_(differentiated)
