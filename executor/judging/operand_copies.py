"""Perturbed copies of operands that every kernel accepts, and that cost no more memory than one copy.

PyTorch chooses a GPU kernel by the layout of the operands, or pads them for it, before a dispatch mode sees them. A
copy therefore keeps the order of the dimensions in memory and the alignment of each stride.
"""

from __future__ import annotations

from collections.abc import Callable

import torch
from torch import Tensor

PIECE_ELEMENTS = 2**22
"""A larger operand is changed piece by piece, since a change needs several temporaries, often in a wider type."""
ALIGNMENT_BYTES = 16  # of CUDA's widest loads

Change = Callable[[Tensor], Tensor]
"""An elementwise function."""


def changed_copy(value: Tensor, change: Change) -> Tensor:
    """Return `change(value)` with the dtype, dimension order and alignment of `value`."""
    if value.numel() > PIECE_ELEMENTS:
        return write_changed(value, change, _empty_aligned_as(value))
    result = change(value)
    return result if result.stride() == value.stride() else _empty_aligned_as(value).copy_(result)


def write_changed(value: Tensor, change: Change, out: Tensor) -> Tensor:
    """Write `change(value)` to `out`, and return `out`."""
    if value.numel() <= PIECE_ELEMENTS:
        return out.copy_(change(value))
    outermost = max((dim for dim in range(out.dim()) if out.shape[dim] > 1), key=out.stride)
    rows = max(1, PIECE_ELEMENTS * value.shape[outermost] // value.numel())
    for piece, target in zip(torch.split(value, rows, outermost), torch.split(out, rows, outermost), strict=True):
        write_changed(piece, change, target)
    return out


def _empty_aligned_as(value: Tensor) -> Tensor:
    """Allocate a tensor like `value`, dense except for alignment padding. Broadcast dimensions are materialized."""
    dense = torch.empty_like(value, device="meta")
    alignment = max(1, ALIGNMENT_BYTES // value.itemsize)
    strides = list(value.stride())
    span = 1
    for dim in sorted((dim for dim in range(value.dim()) if value.shape[dim] > 1), key=dense.stride):
        is_innermost = span == 1 and 1 not in value.stride()
        if not is_innermost and strides[dim] and strides[dim] % alignment == 0:
            span += -span % alignment
        strides[dim] = span
        span *= value.shape[dim]
    return value.new_empty_strided(value.shape, strides)
