"""Copies and concatenates many small tensors with few kernel launches."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate

import torch
from torch import Tensor

from ..device.transfers import byte_view


def copies(tensors: Sequence[Tensor]) -> list[Tensor]:
    """Return contiguous copies of `tensors`, using one launch per dtype."""
    targets = [torch.empty_like(tensor, memory_format=torch.contiguous_format) for tensor in tensors]
    copy_into(targets, tensors)
    return targets


def copy_into(targets: Sequence[Tensor], sources: Sequence[Tensor]) -> None:
    """Copy each source into its target of the same dtype, using one launch per dtype."""
    for dtype in dict.fromkeys(tensor.dtype for tensor in sources):
        matching_targets = [tensor for tensor in targets if tensor.dtype == dtype]
        matching_sources = [tensor for tensor in sources if tensor.dtype == dtype]
        torch._foreach_copy_(matching_targets, matching_sources)


def packed_copies(tensors: Sequence[Tensor]) -> list[Tensor]:
    """Return copies that are adjacent in one allocation, if that keeps each aligned to its dtype.

    CPU tensors are copied separately, because CPU kernels may round differently at another alignment.
    """
    sizes = [tensor.nbytes for tensor in tensors]
    starts = accumulate(sizes, initial=0)
    if (
        not tensors
        or tensors[0].is_cpu
        or any(offset % source.itemsize for source, offset in zip(tensors, starts, strict=False))
    ):
        return copies(tensors)
    packed = _adjacent(tensors)
    packed = _concatenated(tensors) if packed is None else packed.clone()
    # `.data` gives each view its own version counter. Otherwise autograd would treat a write to one as a write to all.
    pieces = zip(torch.split(packed, sizes), tensors, strict=True)
    return [piece.view(source.dtype).view(source.shape).data for piece, source in pieces]


def joined_bytes(tensors: Sequence[Tensor]) -> Tensor:
    """Concatenate the bytes of one or more tensors. Tensors from `packed_copies` need no copy."""
    packed = _adjacent(tensors)
    return _concatenated(tensors) if packed is None else packed


def _concatenated(tensors: Sequence[Tensor]) -> Tensor:
    return torch.cat([byte_view(tensor) for tensor in tensors])


def _adjacent(tensors: Sequence[Tensor]) -> Tensor | None:
    storage = tensors[0].untyped_storage()
    end = 0
    for tensor in tensors:
        start = tensor.storage_offset() * tensor.itemsize
        if start != end or tensor.untyped_storage() is not storage or not tensor.is_contiguous():
            return None
        end += tensor.nbytes
    return byte_view(tensors[0]).as_strided((end,), (1,))
