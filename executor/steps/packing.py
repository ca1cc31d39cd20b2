"""Copies many small tensors in one launch, and finds their bytes again without a second one."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import accumulate

import torch
from torch import Tensor

from ..device.transfers import byte_view


def copies(tensors: Sequence[Tensor]) -> list[Tensor]:
    """Contiguous copies, in one launch per dtype."""
    found = [torch.empty_like(tensor, memory_format=torch.contiguous_format) for tensor in tensors]
    copy_into(found, tensors)
    return found


def copy_into(targets: Sequence[Tensor], sources: Sequence[Tensor]) -> None:
    """Each source into its target, which has the same dtype; in one launch per dtype."""
    for dtype in dict.fromkeys(tensor.dtype for tensor in sources):
        to, of = ([one for one in side if one.dtype == dtype] for side in (targets, sources))
        torch._foreach_copy_(to, of)


def packed_copies(tensors: Sequence[Tensor]) -> list[Tensor]:
    """Copies that lie back to back, if each is then aligned to its dtype. Not on a CPU, whose kernels may round
    differently at another alignment."""
    sizes = [tensor.nbytes for tensor in tensors]
    starts = accumulate(sizes, initial=0)
    if not tensors or tensors[0].is_cpu or any(at % one.itemsize for one, at in zip(tensors, starts, strict=False)):
        return copies(tensors)
    packed = _adjacent(tensors)
    packed = _concatenated(tensors) if packed is None else packed.clone()
    # views would share one version counter, and autograd would take a write to one of them for a write to all
    pieces = zip(torch.split(packed, sizes), tensors, strict=True)
    return [piece.view(one.dtype).view(one.shape).data for piece, one in pieces]


def joined_bytes(tensors: Sequence[Tensor]) -> Tensor:
    """The bytes of at least one tensor, one after another. Those from `packed_copies` are not copied."""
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
