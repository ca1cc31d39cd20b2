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
    """Apply the gated delta rule in float32.

    `query`, `key`, `value` and the result have the shape [rows, heads, tokens, width], and `decay` and `beta` [rows,
    heads, tokens]. A sequence begins wherever `positions` [rows, tokens] is 0.
    """
    rows, heads, tokens, width = key.shape
    query, key, value = map(_chunks, (query, key, value))
    decay, beta, starts = (_chunks(tensor[..., None]) for tensor in (decay, beta, (positions == 0).long()[:, None]))
    causal = key.new_ones(DELTA_CHUNK, DELTA_CHUNK).tril()
    sequence = starts.cumsum(3)
    # Sum the decay for each pair of tokens. Differences of cumulative sums would be too imprecise for jurors.
    pair_decay = _decay_factor(causal @ (decay * causal.tril(-1)), causal.bool() & (sequence == sequence.mT))
    from_start = _decay_factor(causal @ decay, sequence == 0)
    to_end = pair_decay[..., -1:, :].mT

    inverse = _UnitTriangularInverse.apply((beta * key) @ key.mT * pair_decay)  # type: ignore[no-untyped-call]
    fresh = inverse @ (beta * value)
    recalled = inverse @ (beta * from_start * key)
    operands = fresh, recalled, query @ key.mT * pair_decay, query * from_start, key * to_end, from_start[..., -1:, :]

    state = key.new_zeros(rows, heads, width, value.shape[-1])
    results = []
    for new, recall, within, read, write, carry in zip(*(tensor.unbind(2) for tensor in operands), strict=True):
        update = new - recall @ state
        results.append(read @ state + within @ update)
        state = state * carry + write.mT @ update
    return torch.cat(results, 2)[:, :, :tokens].contiguous()


def shapes_only(query: Tensor, key: Tensor, value: Tensor, decay: Tensor, beta: Tensor, positions: Tensor) -> Tensor:
    """Return a result with the right shape, dtype and dependencies, for tracing with fake tensors."""
    return (value * ((query * key).sum(-1) * decay * beta)[..., None]).contiguous()


class _UnitTriangularInverse(torch.autograd.Function):
    """Inverts the identity plus a matrix's strictly lower triangle.

    Each round merges the inverses of pairs of diagonal blocks. It uses only matrix products, which are deterministic on
    every device and can be captured in a CUDA graph.
    """

    @staticmethod
    def forward(ctx: Any, matrix: Tensor) -> Tensor:
        indices = torch.arange(DELTA_CHUNK, device=matrix.device)
        inverse = (indices[:, None] == indices).to(matrix.dtype)
        for level in range(DELTA_CHUNK.bit_length() - 1):
            block = indices >> level
            merge_mask = (block[:, None] == block + 1) & (block % 2 == 0)
            inverse = inverse - inverse @ (matrix * merge_mask) @ inverse
        ctx.save_for_backward(inverse)
        return inverse

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, grad_output: Tensor) -> Tensor:
        inverse: Tensor = ctx.saved_tensors[0]
        return -(inverse.mT @ grad_output @ inverse.mT).tril(-1)


def _chunks(x: Tensor) -> Tensor:
    """Pad the tokens with zeros and reshape to [rows, heads, chunks, tokens per chunk, width]."""
    return torch.unflatten(functional.pad(x, (0, 0, 0, -x.shape[2] % DELTA_CHUNK)), 2, (-1, DELTA_CHUNK))


def _decay_factor(log_decay: Tensor, reaches: Tensor) -> Tensor:
    """Convert log decays to factors, which are zero where `reaches` is False, as across sequence boundaries."""
    return log_decay.masked_fill(~reaches, -torch.inf).exp()
