"""Inspects the windows of `max_pool2d`: their elements, and which one is the maximum."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.nn import functional

WINDOW_MAX = 64  # larger windows are not searched for ties


class Windows:
    """The windows of one `max_pool2d` call.

    Iterating yields a tensor with the first element of every window, then one with the second, and so on. It yields
    nothing for windows larger than WINDOW_MAX.
    """

    def __init__(
        self, values: Tensor, kernel: Any, stride: Any = (), padding: Any = 0, dilation: Any = 1, ceil: bool = False
    ) -> None:
        self._values = values
        self._size = _pair(kernel)
        self._stride = _pair(stride or kernel)
        self._padding = _pair(padding)
        self._dilation = _pair(dilation)
        arguments = self._size, self._stride, self._padding, self._dilation, ceil
        self.largest, plane_indices = torch.ops.aten.max_pool2d_with_indices.default(values, *arguments)
        self._plane = values.shape[-2] * values.shape[-1]
        first = torch.arange(0, values.numel(), self._plane, device=values.device).view(*values.shape[:-2], 1, 1)
        self.chosen: Tensor = plane_indices + first
        """The flat index into `values` of each window's maximum."""

    def __iter__(self) -> Iterator[Tensor]:
        if math.prod(self._size) > WINDOW_MAX:
            return
        vertical, horizontal = (_Axis(*geometry) for geometry in zip(*self._measures(), strict=True))
        padding = horizontal.before, horizontal.after, vertical.before, vertical.after
        padded = functional.pad(self._values, padding, value=-math.inf)
        for y in vertical.starts:
            for x in horizontal.starts:
                yield padded[..., y : y + vertical.reach : vertical.step, x : x + horizontal.reach : horizontal.step]

    def _measures(self) -> tuple[Sequence[int], ...]:
        shapes = self._values.shape[-2:], self.largest.shape[-2:]
        return *shapes, self._size, self._stride, self._padding, self._dilation

    def contains(self, windows: Tensor, indices: Tensor) -> Tensor:
        """Return a mask of whether each flat input index lies in the corresponding entry of `windows`."""
        (output_height, output_width) = self.largest.shape[-2:]
        input_width = self._values.shape[-1]
        inside: Tensor = (windows // (output_height * output_width) == indices // self._plane) & (
            indices < self._values.numel()
        )
        input_coordinates = (indices % self._plane // input_width, indices % input_width)
        window_coordinates = (windows % (output_height * output_width) // output_width, windows % output_width)
        for coordinate, window, size, step, padding, dilation in zip(
            input_coordinates, window_coordinates, self._size, self._stride, self._padding, self._dilation, strict=True
        ):
            offset = coordinate - (window * step - padding)
            inside &= (offset >= 0) & (offset % dilation == 0) & (offset // dilation < size)
        return inside


class _Axis(NamedTuple):
    """The geometry of the pooling windows along one dimension."""

    length: int
    windows: int
    size: int
    step: int
    before: int  # padding at the start
    dilation: int

    @property
    def reach(self) -> int:
        """The number of elements from the first window's start to the last window's start, inclusive."""
        return (self.windows - 1) * self.step + 1

    @property
    def after(self) -> int:
        """The padding that the last window needs at the end."""
        return max(0, self.reach + (self.size - 1) * self.dilation - self.length - self.before)

    @property
    def starts(self) -> range:
        return range(0, self.size * self.dilation, self.dilation)


def _pair(value: Any) -> tuple[int, int]:
    """Expand an int, or a list of one or two ints, to a pair as torch does."""
    first, *second = [value] if isinstance(value, int) else value
    return first, *(second or [first])
