"""The windows of a largest pooling (`max_pool2d`): what is in them, and which number was the largest."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import torch
from torch import Tensor
from torch.nn import functional

WINDOW_MAX = 64  # numbers of a window, beyond which nobody looks into it


class Windows:
    """Those of a largest pooling, by its arguments. Iterating gives the first number of each, then the second ones, and
    so on; nothing of very large windows."""

    def __init__(
        self, values: Tensor, kernel: Any, stride: Any = (), padding: Any = 0, dilation: Any = 1, ceil: bool = False
    ) -> None:
        self._values = values
        self._size = _pair(kernel)
        self._stride = _pair(stride or kernel)
        self._padding = _pair(padding)
        self._dilation = _pair(dilation)
        arguments = self._size, self._stride, self._padding, self._dilation, ceil
        self.largest, within = torch.ops.aten.max_pool2d_with_indices.default(values, *arguments)
        self._plane = values.shape[-2] * values.shape[-1]
        first = torch.arange(0, values.numel(), self._plane, device=values.device).view(*values.shape[:-2], 1, 1)
        self.chosen: Tensor = within + first
        """The place of the largest number among all `values`."""

    def __iter__(self) -> Iterator[Tensor]:
        if math.prod(self._size) > WINDOW_MAX:
            return
        down, right = (_Side(*one) for one in zip(*self._measures(), strict=True))
        edges = right.before, right.after, down.before, down.after
        padded = functional.pad(self._values, edges, value=-math.inf)
        for y in down.starts:
            for x in right.starts:
                yield padded[..., y : y + down.reach : down.step, x : x + right.reach : right.step]

    def _measures(self) -> tuple[Sequence[int], ...]:
        shapes = self._values.shape[-2:], self.largest.shape[-2:]
        return *shapes, self._size, self._stride, self._padding, self._dilation

    def have(self, windows: Tensor, places: Tensor) -> Tensor:
        """Whether each of the `places` is in the window beside it."""
        (high, wide) = self.largest.shape[-2:]
        across = self._values.shape[-1]
        inside: Tensor = (windows // (high * wide) == places // self._plane) & (places < self._values.numel())
        found = (places % self._plane // across, places % across)
        asked = (windows % (high * wide) // wide, windows % wide)
        for at, window, size, step, before, apart in zip(
            found, asked, self._size, self._stride, self._padding, self._dilation, strict=True
        ):
            offset = at - (window * step - before)
            inside &= (offset >= 0) & (offset % apart == 0) & (offset // apart < size)
        return inside


class _Side(NamedTuple):
    """Of windows, along one dimension."""

    length: int
    windows: int
    size: int
    step: int
    before: int
    apart: int

    @property
    def reach(self) -> int:
        """From the first window's first number to the last one's."""
        return (self.windows - 1) * self.step + 1

    @property
    def after(self) -> int:
        """What the last window reaches beyond the end."""
        return max(0, self.reach + (self.size - 1) * self.apart - self.length - self.before)

    @property
    def starts(self) -> range:
        return range(0, self.size * self.apart, self.apart)


def _pair(given: Any) -> tuple[int, int]:
    """As torch reads one number, or one or two in a list."""
    first, *second = [given] if isinstance(given, int) else given
    return first, *(second or [first])
