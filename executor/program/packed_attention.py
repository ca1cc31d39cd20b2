"""Causal attention over rows that hold several sequences, none of which sees another. No whole matrix ever exists.

A GPU runs the variable-length kernel of FlashAttention where it can, and else takes blocks of queries. Neither reads
the positions on the host, so the step can be a CUDA graph. A CPU takes one sequence after another.
No fused kernel draws the protocol's random numbers, so with dropout every device takes blocks.
"""

from __future__ import annotations

from typing import Any

import torch
from torch import Tensor
from torch.backends import cuda

from .blockwise_attention import Scoring, attention, blockwise_attention
from .draws import RandomStream


def packed_attention(
    query: Tensor,
    key: Tensor,
    value: Tensor,
    positions: Tensor,
    *,
    sequences: int,
    scale: float | None = None,
    window: int | None = None,
    softcap: float | None = None,
    dropout: float = 0.0,
    draws: RandomStream | None = None,
) -> Tensor:
    """From operands of [rows, heads, tokens, width] to [rows, tokens, heads, width]. Heads may share keys and values.

    A sequence begins with each row and wherever `positions` is 0. A row has `sequences` at most: the last one takes in
    any further ones. A token sees `window` tokens at most, itself included.
    """
    begins = positions == 0
    begins[:, 0].fill_(False)
    sequence = begins.cumsum(1).clamp(max=sequences - 1)
    scoring = Scoring(scale, True, None if window is None or window >= query.shape[2] else window, softcap, dropout)
    if query.device.type == "cpu" and not dropout:
        return _one_by_one(query, key, value, sequence, scoring)
    if softcap is None and not dropout and _has_flash(query, key, value):
        return _flash(query, key, value, _boundaries(sequence, sequences), scoring)
    mixed = blockwise_attention(query, key, value, scoring, sequence=sequence, draws=draws)
    return mixed.transpose(1, 2).contiguous()


def shapes_only(query: Tensor, key: Tensor, value: Tensor, positions: Tensor, **_: Any) -> Tensor:
    """For fake tensors: a result of the right form that depends on the same operands."""
    rows, heads, tokens, _width = query.shape
    return (query.sum() + key.sum() + value.sum()).expand(rows, tokens, heads, value.shape[3]).contiguous()


def _one_by_one(query: Tensor, key: Tensor, value: Tensor, sequence: Tensor, scoring: Scoring) -> Tensor:
    lengths = [length for row in sequence for length in row.bincount().tolist()]
    # split with the tokens first, so that the backward pass joins the gradients in the layout that they came from
    pieces = (torch.split(one.transpose(1, 2).flatten(0, 1)[None], lengths, 1) for one in (query, key, value))
    mixed = []
    for length, *own in zip(lengths, *pieces, strict=True):
        its_query, its_key, its_value = (one.transpose(1, 2) for one in own)
        if scoring.softcap is None and length <= (scoring.window or length):
            found = attention(its_query, its_key, its_value, None, Scoring(scoring.scale, True), grouped=True)
        else:
            found = blockwise_attention(its_query, its_key, its_value, scoring)
        mixed.append(found.transpose(1, 2))
    return torch.cat(mixed, 1).view(*sequence.shape, query.shape[1], value.shape[3])


def _has_flash(query: Tensor, key: Tensor, value: Tensor) -> bool:
    tokens, width = query.shape[2:]
    # The kernel takes rows of one token for decoding, and has no backward pass for some widths on most GPUs.
    if not query.is_cuda or tokens == 1 or width % 8 or 192 < width < 256:
        return False
    return cuda.can_use_flash_attention(cuda.SDPAParams(query, key, value, None, 0.0, True, True))


def _boundaries(sequence: Tensor, sequences: int) -> Tensor:
    """Where each sequence begins among the tokens of all rows, and then their number. Unused sequences are empty."""
    (rows, tokens) = sequence.shape
    device = sequence.device
    numbered = sequence + torch.arange(0, rows * sequences, sequences, device=device)[:, None]
    return torch.searchsorted(
        numbered.view(rows * tokens), torch.arange(rows * sequences + 1, device=device), out_int32=True
    )


def _flash(query: Tensor, key: Tensor, value: Tensor, boundaries: Tensor, scoring: Scoring) -> Tensor:
    """The kernel behind `torch.nn.attention.varlen`, called directly so that a juror's noise reaches both passes."""
    rows, heads, tokens, width = query.shape
    flat = [one.transpose(1, 2).contiguous().flatten(0, 1) for one in (query, key, value)]
    left, right = (-1, -1) if scoring.window is None else (scoring.window - 1, 0)
    mixed: Tensor = torch.ops.aten._flash_attention_forward(
        *flat, boundaries, boundaries, tokens, tokens, 0.0, True, False,
        scale=scoring.scale, window_size_left=left, window_size_right=right,
    )[0]  # fmt: skip
    return mixed.view(rows, tokens, heads, width)
