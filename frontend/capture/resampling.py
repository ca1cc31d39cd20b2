"""Interpolation and adaptive average pooling as one linear map along each axis.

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
    """The decomposition of one of the `upsample_*.vec` operations."""

    def decomposed(x: Tensor, size: Sequence[int] | None, corners: bool, scales: Sequence[float] | None) -> Tensor:
        axes = x.dim() - 2

        def taps(axis: int) -> Taps:
            length = x.shape[2 + axis]
            other = [2] * (axes - 1)
            scale = scales[axis] if scales else 1.0
            outputs = size[axis] if size else math.floor(length * scale)
            factors = None if size else [*[1.0] * len(other), scale]

            def resize(rows: Tensor) -> Tensor:
                image = rows.view(1, -1, *[1] * len(other), length).expand(-1, -1, *other, -1).contiguous()
                return operation(image, size and [*other, outputs], corners, factors).reshape(len(rows), -1, outputs)[
                    :, 0
                ]

            support = 4 * math.ceil(length / outputs) + 2 if antialias else 4
            return _measure(resize, length, min(support, length), _wide(x))

        return _resample(x, axes, taps)

    return decomposed


def adaptive_avg_pool(x: Tensor, size: Sequence[int]) -> Any:
    """Of one, two or three axes."""
    lengths = x.shape[-len(size) :]
    if all(outputs == 1 for outputs in size) or 0 in size:
        return NotImplemented  # torch takes the mean
    windows = [one for one in map(_uniform_window, lengths, size) if one is not None]
    if len(windows) == len(size) < 3:
        kernel, stride = zip(*windows, strict=True)
        return (functional.avg_pool1d if len(size) == 1 else functional.avg_pool2d)(x, kernel, stride)

    def taps(axis: int) -> Taps:
        length = lengths[axis]
        at = torch.arange(size[axis]).unsqueeze(1)
        first = at * length // size[axis]
        end = -(-(at + 1) * length // size[axis])
        indices = first + torch.arange(int((end - first).max()))
        return indices.clamp(max=length - 1), (indices < end).double() / (end - first)

    return _resample(x, len(size), taps)


def _uniform_window(length: int, outputs: int) -> tuple[int, int] | None:
    """Kernel size and stride, if the adaptive windows along an axis are those of an ordinary pooling."""
    kernel = -(-length // outputs)
    stride = length // outputs
    windows = ((at * length // outputs, -(-(at + 1) * length // outputs)) for at in range(outputs))
    uniform = all(window == (at * stride, at * stride + kernel) for at, window in enumerate(windows))
    return (kernel, stride) if uniform and stride else None


def _measure(resize: Callable[[Tensor], Tensor], length: int, period: int, dtype: torch.dtype) -> Taps:
    """The taps that torch itself uses, with its rounding and its treatment of borders.

    No output reads inputs that lie `period` apart. So its response to a comb of ones is the weight of a single tooth,
    and its response to a comb of 1, 2, 3, ... tells which."""
    at = torch.arange(length)
    phases = torch.arange(period).unsqueeze(1)
    combs = (at % period == phases).to(dtype)
    weights = resize(combs)
    tooth = (resize(combs * (at // period + 1)) / weights).nan_to_num(0, 0, 0).round().long() - 1
    indices = (tooth * period + phases).clamp(0, length - 1)
    used = weights.abs().T.topk(int(weights.count_nonzero(0).max())).indices
    return indices.T.gather(1, used), weights.T.gather(1, used)


def _resample(x: Tensor, axes: int, taps: Callable[[int], Taps]) -> Tensor:
    """Along the last `axes`. The last goes first: it costs most, and enlarging the others would add rows."""
    result = x if x.dtype == _wide(x) else x.float()
    for axis in reversed(range(axes)):
        dim = x.dim() - axes + axis
        length = x.shape[dim]
        trailing = result.shape[dim + 1 :]
        with _constants():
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
            weights = weights.to(_wide(x)).contiguous()
        if not dense:
            result = (torch.unflatten(result.index_select(dim, indices), dim, (-1, outputs)) * weights).sum(dim)
        elif trailing:
            columns = result.reshape(-1, length, math.prod(trailing))
            result = weights.expand(len(columns), -1, -1).bmm(columns).view(*x.shape[:dim], outputs, *trailing)
        else:
            result = functional.linear(result, weights)
    return x.clone() if result is x else result if result.dtype == x.dtype else result.to(x.dtype)


def _wide(x: Tensor) -> torch.dtype:
    """The type in which torch's kernels compute."""
    return torch.promote_types(x.dtype, torch.float32)


@contextmanager
def _constants() -> Iterator[None]:
    """While a decomposition is traced: what is computed here is real, and enters the graph as a fixed tensor."""
    with _disable_current_modes(), unset_fake_temporarily():
        yield
