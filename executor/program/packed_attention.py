"""Causal attention over packed sequences, which cannot attend to each other. The full score matrix is never built.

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
    """Compute causal attention within each packed sequence.

    Operands have the shape [rows, heads, tokens, width], and the result [rows, tokens, heads, width]. Heads may share
    keys and values. A sequence begins at the start of each row and wherever `positions` is 0. If a row has more than
    `sequences`, the excess is merged into the last. A token attends to at most `window` tokens, including itself.
    """
    is_start = positions == 0
    is_start[:, 0].fill_(False)
    sequence = is_start.cumsum(1).clamp(max=sequences - 1)
    scoring = Scoring(scale, True, None if window is None or window >= query.shape[2] else window, softcap, dropout)
    if query.device.type == "cpu" and not dropout:
        return _attend_per_sequence(query, key, value, sequence, scoring)
    if softcap is None and not dropout and _has_flash(query, key, value):
        return _flash(query, key, value, _boundaries(sequence, sequences), scoring)
    output = blockwise_attention(query, key, value, scoring, sequence=sequence, draws=draws)
    return output.transpose(1, 2).contiguous()


def shapes_only(query: Tensor, key: Tensor, value: Tensor, positions: Tensor, **_: Any) -> Tensor:
    """Return a result with the right shape, dtype and dependencies, for tracing with fake tensors."""
    rows, heads, tokens, _width = query.shape
    return (query.sum() + key.sum() + value.sum()).expand(rows, tokens, heads, value.shape[3]).contiguous()


def _attend_per_sequence(query: Tensor, key: Tensor, value: Tensor, sequence: Tensor, scoring: Scoring) -> Tensor:
    lengths = [length for row in sequence for length in row.bincount().tolist()]
    # split with the tokens first, so that the backward pass joins the gradients in the layout that they came from
    pieces = (torch.split(operand.transpose(1, 2).flatten(0, 1)[None], lengths, 1) for operand in (query, key, value))
    outputs = []
    for length, *operands in zip(lengths, *pieces, strict=True):
        seq_query, seq_key, seq_value = (operand.transpose(1, 2) for operand in operands)
        if scoring.softcap is None and length <= (scoring.window or length):
            output = attention(seq_query, seq_key, seq_value, None, Scoring(scoring.scale, True), grouped=True)
        else:
            output = blockwise_attention(seq_query, seq_key, seq_value, scoring)
        outputs.append(output.transpose(1, 2))
    return torch.cat(outputs, 1).view(*sequence.shape, query.shape[1], value.shape[3])


def _has_flash(query: Tensor, key: Tensor, value: Tensor) -> bool:
    tokens, width = query.shape[2:]
    # The kernel takes rows of one token for decoding, and has no backward pass for some widths on most GPUs.
    if not query.is_cuda or tokens == 1 or width % 8 or 192 < width < 256:
        return False
    return cuda.can_use_flash_attention(cuda.SDPAParams(query, key, value, None, 0.0, True, True))


def _boundaries(sequence: Tensor, sequences: int) -> Tensor:
    """Return FlashAttention's cumulative sequence lengths over all rows. Unused sequences are empty."""
    (rows, tokens) = sequence.shape
    device = sequence.device
    sequence_ids = sequence + torch.arange(0, rows * sequences, sequences, device=device)[:, None]
    return torch.searchsorted(
        sequence_ids.view(rows * tokens), torch.arange(rows * sequences + 1, device=device), out_int32=True
    )


def _flash(query: Tensor, key: Tensor, value: Tensor, boundaries: Tensor, scoring: Scoring) -> Tensor:
    """Call the kernel behind `torch.nn.attention.varlen` directly, so that a juror's noise reaches both passes."""
    rows, heads, tokens, width = query.shape
    flat = [operand.transpose(1, 2).contiguous().flatten(0, 1) for operand in (query, key, value)]
    window_left = -1 if scoring.window is None else scoring.window - 1
    window_right = -1 if scoring.window is None else 0
    output: Tensor = torch.ops.aten._flash_attention_forward(
        *flat,
        boundaries,
        boundaries,
        tokens,
        tokens,
        0.0,
        True,
        False,
        scale=scoring.scale,
        window_size_left=window_left,
        window_size_right=window_right,
    )[0]
    return output.view(rows, tokens, heads, width)
