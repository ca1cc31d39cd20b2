"""Implements interpolation and adaptive average pooling as one linear map along each axis.

The weights are constants of the program. A short axis is multiplied by a dense matrix. A long one, for which that would
take quadratic time and memory, gathers the few inputs of each output.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import torch
from torch import Tensor
from torch._subclasses.fake_tensor import unset_fake_temporarily
from torch.nn import functional
from torch.utils._python_dispatch import _disable_current_modes

DENSE_INPUTS_MAX = 256  # a dense map costs this many multiply-adds for each output: a 3×3 convolution of 28 channels
DENSE_WEIGHTS_MAX = 1 << 18
Taps = tuple[Tensor, Tensor]
"""Indices into an axis, and their weights; both are outputs × taps."""


def interpolate(operation: Callable[..., Tensor], *, antialias: bool = False) -> Callable[..., Tensor]:
    """Return the decomposition of one of the `upsample_*.vec` operations."""

    def decomposed(x: Tensor, size: Sequence[int] | None, corners: bool, scales: Sequence[float] | None) -> Tensor:
        axes = x.dim() - 2

        def taps(axis: int) -> Taps:
            length = x.shape[2 + axis]
            other_sizes = [2] * (axes - 1)
            scale = scales[axis] if scales else 1.0
            outputs = size[axis] if size else math.floor(length * scale)
            factors = None if size else [*[1.0] * len(other_sizes), scale]

            def resize(rows: Tensor) -> Tensor:
                image = rows.view(1, -1, *[1] * len(other_sizes), length).expand(-1, -1, *other_sizes, -1).contiguous()
                resized = operation(image, size and [*other_sizes, outputs], corners, factors)
                return resized.reshape(len(rows), -1, outputs)[:, 0]

            support = 4 * math.ceil(length / outputs) + 2 if antialias else 4
            return _measure_taps(resize, length, min(support, length), _compute_dtype(x))

        return _resample(x, axes, taps)

    return decomposed


def adaptive_avg_pool(x: Tensor, size: Sequence[int]) -> Any:
    """Decompose adaptive average pooling over one, two or three axes."""
    lengths = x.shape[-len(size) :]
    if all(outputs == 1 for outputs in size) or 0 in size:
        return NotImplemented  # torch takes the mean
    windows = [window for window in map(_uniform_window, lengths, size) if window is not None]
    if len(windows) == len(size) < 3:
        kernel, stride = zip(*windows, strict=True)
        return (functional.avg_pool1d if len(size) == 1 else functional.avg_pool2d)(x, kernel, stride)

    def taps(axis: int) -> Taps:
        length = lengths[axis]
        position = torch.arange(size[axis]).unsqueeze(1)
        first = position * length // size[axis]
        end = -(-(position + 1) * length // size[axis])
        indices = first + torch.arange(int((end - first).max()))
        return indices.clamp(max=length - 1), (indices < end).double() / (end - first)

    return _resample(x, len(size), taps)


def _uniform_window(length: int, outputs: int) -> tuple[int, int] | None:
    """Return the kernel size and stride if the adaptive windows along an axis are those of an ordinary pooling."""
    kernel = -(-length // outputs)
    stride = length // outputs
    windows = ((position * length // outputs, -(-(position + 1) * length // outputs)) for position in range(outputs))
    uniform = all(window == (position * stride, position * stride + kernel) for position, window in enumerate(windows))
    return (kernel, stride) if uniform and stride else None


def _measure_taps(resize: Callable[[Tensor], Tensor], length: int, period: int, dtype: torch.dtype) -> Taps:
    """Measure the indices and weights that PyTorch's kernel uses, including its rounding and border handling.

    No output reads two inputs that are `period` apart. Its response to a comb of ones is therefore the weight of a
    single tooth, and its response to a comb of 1, 2, 3, ... identifies that tooth.
    """
    position = torch.arange(length)
    phases = torch.arange(period).unsqueeze(1)
    combs = (position % period == phases).to(dtype)
    weights = resize(combs)
    tooth = (resize(combs * (position // period + 1)) / weights).nan_to_num(0, 0, 0).round().long() - 1
    indices = (tooth * period + phases).clamp(0, length - 1)
    used = weights.abs().T.topk(int(weights.count_nonzero(0).max())).indices
    return indices.T.gather(1, used), weights.T.gather(1, used)


def _resample(x: Tensor, axes: int, taps: Callable[[int], Taps]) -> Tensor:
    """Resample the last `axes` axes.

    The last axis goes first, because it costs most and enlarging the others would add rows.
    """
    result = x if x.dtype == _compute_dtype(x) else x.float()
    for axis in reversed(range(axes)):
        dim = x.dim() - axes + axis
        length = x.shape[dim]
        trailing = result.shape[dim + 1 :]
        with _tracing_suspended():
            indices, weights = taps(axis)
            outputs = len(indices)
            if indices.shape == (length, 1) and torch.equal(indices[:, 0], torch.arange(length)):
                continue
            dense = length <= DENSE_INPUTS_MAX and length * outputs <= DENSE_WEIGHTS_MAX
            if dense:
                weights = weights.new_zeros(outputs, length).scatter_add_(1, indices, weights)
            else:
                indices = indices.T.flatten()
                weights = weights.T.reshape(-1, outputs, *[1] * len(trailing))
            indices = indices.contiguous()
            weights = weights.to(_compute_dtype(x)).contiguous()
        if not dense:
            result = (torch.unflatten(result.index_select(dim, indices), dim, (-1, outputs)) * weights).sum(dim)
        elif trailing:
            columns = result.reshape(-1, length, math.prod(trailing))
            result = weights.expand(len(columns), -1, -1).bmm(columns).view(*x.shape[:dim], outputs, *trailing)
        else:
            result = functional.linear(result, weights)
    if result is x:
        return x.clone()
    return result if result.dtype == x.dtype else result.to(x.dtype)


def _compute_dtype(x: Tensor) -> torch.dtype:
    """Return the dtype in which PyTorch's kernels compute for `x`: at least float32."""
    return torch.promote_types(x.dtype, torch.float32)


@contextmanager
def _tracing_suspended() -> Iterator[None]:
    """Suspend tracing, so that the enclosed code computes real tensors which enter the graph as constants."""
    with _disable_current_modes(), unset_fake_temporarily():
        yield
