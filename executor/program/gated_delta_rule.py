"""The linear attention of Qwen 3.5 (Gated DeltaNet) as one operator, for rows that may hold several sequences.

Written out, its loop over chunks of tokens would exceed a graph's limit of operations. Each head has a state S, which
is zero where a sequence begins. For each token, S = exp(decay) S, then S += beta key (value - S' key)', and the result
is S' query. Within a chunk these updates are one triangular system of equations.
"""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable
from torch.nn import functional

from .fused import DELTA_CHUNK


def gated_delta_rule(
    query: Tensor, key: Tensor, value: Tensor, decay: Tensor, beta: Tensor, positions: Tensor
) -> Tensor:
    """All in float32. `query`, `key`, `value` and the result are [rows, heads, tokens, width], `decay` and `beta`
    [rows, heads, tokens]. A sequence begins wherever `positions` [rows, tokens] is 0."""
    rows, heads, tokens, width = key.shape
    query, key, value = map(_chunks, (query, key, value))
    decay, beta, starts = (_chunks(one[..., None]) for one in (decay, beta, (positions == 0).long()[:, None]))
    causal = key.new_ones(DELTA_CHUNK, DELTA_CHUNK).tril()
    sequence = starts.cumsum(3)
    # a sum for each pair of tokens: differences of running sums would lose more digits than jurors allow
    between = _kept(causal @ (decay * causal.tril(-1)), causal.bool() & (sequence == sequence.mT))
    from_start = _kept(causal @ decay, sequence == 0)
    to_end = between[..., -1:, :].mT

    inverse = _UnitTriangularInverse.apply((beta * key) @ key.mT * between)  # type: ignore[no-untyped-call]
    fresh = inverse @ (beta * value)
    recalled = inverse @ (beta * from_start * key)
    operands = fresh, recalled, query @ key.mT * between, query * from_start, key * to_end, from_start[..., -1:, :]

    state = key.new_zeros(rows, heads, width, value.shape[-1])
    results = []
    for new, recall, within, read, write, carry in zip(*(one.unbind(2) for one in operands), strict=True):
        update = new - recall @ state
        results.append(read @ state + within @ update)
        state = state * carry + write.mT @ update
    return torch.cat(results, 2)[:, :, :tokens].contiguous()


def shapes_only(query: Tensor, key: Tensor, value: Tensor, decay: Tensor, beta: Tensor, positions: Tensor) -> Tensor:
    """For fake tensors: a result of the right form that depends on the same operands."""
    return (value * ((query * key).sum(-1) * decay * beta)[..., None]).contiguous()


class _UnitTriangularInverse(torch.autograd.Function):
    """Of the identity plus what lies below the diagonal. It takes matrix products alone, which every device pins and
    a CUDA graph can hold: each round joins the inverses of two diagonal blocks."""

    @staticmethod
    def forward(ctx: Any, matrix: Tensor) -> Tensor:
        places = torch.arange(DELTA_CHUNK, device=matrix.device)
        inverse = (places[:, None] == places).to(matrix.dtype)
        for level in range(DELTA_CHUNK.bit_length() - 1):
            block = places >> level
            joining = (block[:, None] == block + 1) & (block % 2 == 0)
            inverse = inverse - inverse @ (matrix * joining) @ inverse
        ctx.save_for_backward(inverse)
        return inverse

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, outer: Tensor) -> Tensor:
        inverse: Tensor = ctx.saved_tensors[0]
        return -(inverse.mT @ outer @ inverse.mT).tril(-1)


def _chunks(x: Tensor) -> Tensor:
    """[rows, heads, chunks, tokens of a chunk, width], with zeros after the last token."""
    return torch.unflatten(functional.pad(x, (0, 0, 0, -x.shape[2] % DELTA_CHUNK)), 2, (-1, DELTA_CHUNK))


def _kept(logarithm: Tensor, reaches: Tensor) -> Tensor:
    """The share of the state that is left after a decay, and nothing across the start of a sequence."""
    return logarithm.masked_fill(~reaches, -torch.inf).exp()
