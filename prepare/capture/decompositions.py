"""Operations that CUDA refuses in deterministic mode, each written with operations that it accepts.

A function takes all arguments of its overload by position, and returns NotImplemented where torch's own kernel is
deterministic for them, or where no decomposition is known (scattered products).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

from .grid_sampling import grid_sampler
from .resampling import adaptive_avg_pool, interpolate

aten = torch.ops.aten
# ATen's codes for the reduction of a loss.
_NONE = 0
_MEAN = 1
_MAX = 2  # ATen's code for an embedding bag with mode="max".


def _per_pixel_loss(operation: Callable[..., Tensor]) -> Callable[..., Any]:
    """Decompose a per-pixel loss into the unreduced loss and a sum. Only the built-in reduction uses atomics."""

    def decomposed(
        x: Tensor, target: Tensor, weight: Tensor | None, reduction: int, ignore_index: int, *rest: float
    ) -> Any:
        if x.dim() <= 2 or reduction == _NONE or target.is_floating_point():
            return NotImplemented
        sum_dtype = torch.promote_types(x.dtype, torch.float32)
        total = operation(x, target, weight, _NONE, ignore_index, *rest).sum(dtype=sum_dtype)
        if reduction == _MEAN:
            labels = target.long()
            mask = labels != ignore_index
            total = total / (mask if weight is None else weight[labels * mask].to(sum_dtype) * mask).sum()
        return total.to(x.dtype)

    return decomposed


def _pool3d(x: Tensor, pool: Callable[..., Tensor], *options: tuple[Sequence[int], int]) -> Tensor:
    """Pool each plane, then across planes. Each option is paired with the value that leaves an axis unchanged."""
    triples = [([*values] * 3 if len(values) == 1 else [*values], neutral) for values, neutral in options]
    planes = pool(x.reshape(-1, *x.shape[-3:]), True, *(values[1:] for values, _ in triples))
    across = pool(planes.flatten(-2).unsqueeze(1), False, *([values[0], neutral] for values, neutral in triples))
    return across.reshape(*x.shape[:-3], -1, *planes.shape[-2:])


def _avg_pool3d(
    x: Tensor,
    kernel: Sequence[int],
    stride: Sequence[int],
    padding: Sequence[int],
    ceil: bool,
    count_padding: bool,
    divisor: int | None,
) -> Tensor:
    def pool(values: Tensor, first: bool, *window: Sequence[int]) -> Any:
        return aten.avg_pool2d(values, *window, ceil, count_padding, divisor if first or divisor is None else 1)

    return _pool3d(x, pool, (kernel, 1), (stride or kernel, 1), (padding, 0))


def _max_pool3d(
    x: Tensor, kernel: Sequence[int], stride: Sequence[int], padding: Sequence[int], dilation: Sequence[int], ceil: bool
) -> Tensor:
    options = (kernel, 1), (stride or kernel, 1), (padding, 0), (dilation, 1)
    return _pool3d(x, lambda values, _, *window: aten.max_pool2d(values, *window, ceil), *options)


def _adaptive_max_pool(operation: Callable[..., tuple[Tensor, Tensor]]) -> Callable[..., tuple[Tensor, Tensor]]:
    """Decompose adaptive max pooling: the forward kernel finds the maxima, and a gather carries their gradient."""

    def decomposed(x: Tensor, size: Sequence[int]) -> tuple[Tensor, Tensor]:
        indices = operation(x.detach(), size)[1]
        return x.flatten(-len(size)).gather(-1, indices.flatten(-len(size))).reshape(indices.shape), indices

    return decomposed


def _max_unpool2d(x: Tensor, indices: Tensor, size: Sequence[int]) -> Tensor:
    planes = x.new_zeros(*x.shape[:-2], size[0] * size[1])
    return planes.scatter(-1, indices.flatten(-2), x.flatten(-2)).view(*x.shape[:-2], *size)


def _pad(x: Tensor, padding: Sequence[int], mode: str = "replicate", value: float | None = None) -> Any:
    if mode not in ("reflect", "replicate"):
        return NotImplemented
    for axis in range(len(padding) // 2):
        dim = -1 - axis
        (before, after) = padding[2 * axis : 2 * axis + 2]
        length = x.shape[dim]
        pieces = [x]
        if before > 0:
            pieces.insert(0, x.narrow(dim, 1, before).flip(dim) if mode == "reflect" else _repeated(x, dim, 0, before))
        if after > 0:
            reflected = mode == "reflect"
            pieces.append(x.narrow(dim, -1 - after, after).flip(dim) if reflected else _repeated(x, dim, -1, after))
        x = torch.cat(pieces, dim)
        if min(before, after) < 0:
            x = x.narrow(dim, max(0, -before), before + length + after)
    return x


def _repeated(x: Tensor, dim: int, index: int, count: int) -> Tensor:
    shape = list(x.shape)
    shape[dim] = count
    return x.narrow(dim, index, 1).expand(shape)


def _median(x: Tensor, dim: int, keepdim: bool) -> tuple[Tensor, Tensor]:
    """Compute the median as the CPU kernel does: a stable sort breaks ties, and the first NaN wins."""
    if x.dim() == 0:
        return x.clone(), torch.zeros((), dtype=torch.int64)
    middle = x.detach().sort(stable=True, dim=dim).indices.narrow(dim, (x.shape[dim] - 1) // 2, 1)
    has_nan, first_nan = x.isnan().to(torch.uint8).max(dim, keepdim=True)
    indices = torch.where(has_nan > 0, first_nan, middle)
    values = x.gather(dim, indices)
    return (values, indices) if keepdim else (values.squeeze(dim), indices.squeeze(dim))


def _take(x: Tensor, indices: Tensor) -> Tensor:
    """Compute `torch.take` by indexing, because its built-in backward pass uses the nondeterministic `put_`."""
    return x.reshape(-1)[indices.reshape(-1)].reshape(indices.shape)


def _index_reduce(x: Tensor, dim: int, index: Tensor, source: Tensor, reduce: str, include_self: bool) -> Any:
    if reduce == "prod" or x.dim() == 0:
        return NotImplemented
    expanded_index = index.long().reshape(-1, *[1] * (x.dim() - 1 - dim % x.dim())).expand(source.shape)
    return x.scatter_reduce(dim, expanded_index, source, reduce, include_self=include_self)


def _embedding_bag(
    table: Tensor,
    indices: Tensor,
    offsets: Tensor,
    by_frequency: bool,
    mode: int,
    sparse: bool,
    weights: Tensor | None,
    has_last_offset: bool,
    padding: int | None,
) -> Any:
    """Decompose a max-mode embedding bag into a gather of the rows that the forward kernel selects.

    Empty bags are masked, because the kernel's row index for them differs between devices.
    """
    if mode != _MAX or indices.dim() != 1:
        return NotImplemented
    options = by_frequency, mode, False, weights, has_last_offset, padding
    _, *others, rows = aten.embedding_bag.padding_idx(table.detach(), indices, offsets, *options)
    mask = indices != (-1 if padding is None else padding % len(table))
    ends = offsets.long() if has_last_offset else functional.pad(offsets.long(), (0, 1), value=len(indices))
    is_nonempty = functional.pad(mask.cumsum(0), (1, 0))[ends].diff().unsqueeze(1) > 0
    return torch.where(is_nonempty, table.gather(0, rows.long() * is_nonempty), 0.0), *others, rows


FORWARD: Mapping[str, Callable[..., Any]] = {
    "cross_entropy_loss.default": _per_pixel_loss(aten.cross_entropy_loss.default),
    "index_reduce.default": _index_reduce,
    "max_unpool2d.default": _max_unpool2d,
    "median.dim": _median,
    "nll_loss_nd.default": _per_pixel_loss(aten.nll_loss_nd.default),
}
"""Operations whose forward kernel is not deterministic."""
BACKWARD: Mapping[str, Callable[..., Any]] = {
    "_upsample_bicubic2d_aa.vec": interpolate(aten._upsample_bicubic2d_aa.vec, antialias=True),
    "_upsample_bilinear2d_aa.vec": interpolate(aten._upsample_bilinear2d_aa.vec, antialias=True),
    "adaptive_avg_pool1d.default": adaptive_avg_pool,
    "adaptive_avg_pool2d.default": adaptive_avg_pool,
    "adaptive_avg_pool3d.default": adaptive_avg_pool,
    "adaptive_max_pool1d.default": _adaptive_max_pool(aten.adaptive_max_pool1d.default),
    "adaptive_max_pool2d.default": _adaptive_max_pool(aten.adaptive_max_pool2d.default),
    "adaptive_max_pool3d.default": _adaptive_max_pool(aten.adaptive_max_pool3d.default),
    "avg_pool3d.default": _avg_pool3d,
    "embedding_bag.padding_idx": _embedding_bag,
    "grid_sampler.default": grid_sampler,
    "max_pool3d.default": _max_pool3d,
    "pad.default": _pad,
    "replication_pad1d.default": _pad,
    "take.default": _take,
    "upsample_bicubic2d.vec": interpolate(aten.upsample_bicubic2d.vec),
    "upsample_bilinear2d.vec": interpolate(aten.upsample_bilinear2d.vec),
    "upsample_linear1d.vec": interpolate(aten.upsample_linear1d.vec),
    "upsample_trilinear3d.vec": interpolate(aten.upsample_trilinear3d.vec),
}
"""Operations whose backward kernel is not deterministic. They are replaced only if a gradient flows through."""
