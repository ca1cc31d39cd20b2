"""A stream of Philox4x64-10 words, and the numbers that are made of them, with equal bits on every device.

numpy's raw stream is the definition. Words become floating point only by operations that are exact or rounded once: no
logarithm and no sine. Each call begins at a fresh word. With `kernels` the numbers are generated on their device, and
without on the CPU; one stream may serve both.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from copy import copy
from functools import lru_cache
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor
from torch.utils._python_dispatch import is_in_torch_dispatch_mode

from .device import DeviceKernels, Distribution

_SUMMED = 12  # uniform 16-bit numbers in a normal one: their sum has a standard deviation of 2^16, but for 10^-10 of it
_DROPOUTS = {torch.float32: Distribution.DROPOUT_FLOAT32, torch.bfloat16: Distribution.DROPOUT_BFLOAT16}


class PhiloxStream:
    """The stream of one 128-bit key, or the one whose `origin` a tensor on the device holds when a kernel runs."""

    def __init__(self, key: int | Tensor) -> None:
        self._key = key
        self._position = 0
        self._generator: np.random.Philox | None = None  # at `_position`, if there is one

    def fork(self) -> PhiloxStream:
        """An independent copy at the same position."""
        other = copy(self)
        other._generator = None
        return other

    @property
    def position(self) -> int:
        """How many words have been drawn."""
        return self._position

    @property
    def origin(self) -> tuple[int, int, int]:
        """Where its next number comes from: the key's low and high word, and the position."""
        assert isinstance(self._key, int), "only the device knows it"
        return self._key % 2**64, self._key >> 64, self._position

    def uniform(self, shape: Sequence[int], kernels: DeviceKernels | None) -> Tensor:
        """Multiples of 2^-24 from 0 to 1, without 1."""
        if kernels is not None:
            return self._generate(kernels, Distribution.UNIFORM, shape)
        words = (self._pieces(math.prod(shape), "<u4") >> 8).astype(np.float32)
        return torch.from_numpy(words * np.float32(2.0**-24)).reshape(tuple(shape))

    def integers(self, low: int, high: int, shape: Sequence[int], kernels: DeviceKernels | None) -> Tensor:
        """int64 from `low` to `high`, without `high`. 2^-32 of the span is the largest bias."""
        if not -(2**63) <= low < high <= 2**63 or high - low == 2**64:
            raise ValueError(f"no random integers from {low} to {high}")
        if kernels is not None:
            return self._generate(kernels, Distribution.INTEGERS, shape, low=low, span=high - low)
        words = self._pieces(math.prod(shape), "<u8") % np.uint64(high - low)
        return torch.from_numpy(words.astype(np.int64) + low).reshape(tuple(shape))

    def permutation(self, count: int, kernels: DeviceKernels | None) -> Tensor:
        """The numbers from 0 to `count`, without it, in the order that sorts as many words; int64."""
        if kernels is not None:
            # torch sorts signed numbers, and these are in the order of the unsigned words
            return self._generate(kernels, Distribution.INTEGERS, (count,), low=2**63).argsort(stable=True)
        return torch.from_numpy(np.argsort(self._pieces(count, "<u8"), kind="stable"))

    def normal(self, shape: Sequence[int], kernels: DeviceKernels | None) -> Tensor:
        """Sums of uniform numbers: mean 0, standard deviation 1, none beyond 6."""
        if kernels is not None:
            return self._generate(kernels, Distribution.NORMAL, shape)
        words = self._pieces(_SUMMED * math.prod(shape), "<u2").reshape(-1, _SUMMED)
        centred = words.sum(axis=1, dtype=np.int32) - _SUMMED * 0xFFFF // 2
        return torch.from_numpy(centred.astype(np.float32) * np.float32(2.0**-16)).reshape(tuple(shape))

    def mask(self, shape: Sequence[int], dropped: float, kernels: DeviceKernels | None) -> Tensor:
        """0 with probability `dropped` (rounded to a multiple of 2^-16), else the factor that preserves the mean."""
        limit, scale = _limit_and_scale(dropped, torch.float32)
        if kernels is not None:
            return self._generate(kernels, Distribution.MASK, shape, low=limit, scale=scale)
        kept = self._pieces(math.prod(shape), "<u2") >= limit
        return torch.from_numpy(kept * np.float32(scale)).reshape(tuple(shape))

    def dropout(self, x: Tensor, dropped: float, kernels: DeviceKernels | None) -> Tensor:
        """`x` times a mask of its shape and type. The kernel stores no mask: the backward pass generates it again."""
        # The product of a tensor that is not contiguous keeps its strides, and a later view may rely on them.
        # A dispatch mode, such as a juror's perturbation, must see the multiplication.
        if kernels is None or x.dtype not in _DROPOUTS or not x.is_contiguous() or is_in_torch_dispatch_mode():
            return x * self.mask(x.shape, dropped, kernels).to(x.device, x.dtype)
        distribution = _DROPOUTS[x.dtype]
        (limit, scale) = _limit_and_scale(dropped, x.dtype)
        key = self._key
        position = self.skip(distribution.words(x.numel()))

        def masked(source: Tensor) -> Tensor:
            source = source.resolve_neg().contiguous()
            return kernels.philox(key, position, distribution, source.shape, low=limit, scale=scale, source=source)

        return _Dropout.apply(x, masked)  # type: ignore[no-any-return,no-untyped-call]

    def _generate(
        self, kernels: DeviceKernels, distribution: Distribution, shape: Sequence[int], **named: Any
    ) -> Tensor:
        position = self.skip(distribution.words(math.prod(shape)))
        return kernels.philox(self._key, position, distribution, shape, **named)

    def skip(self, words: int) -> int:
        """Leave words to a kernel, and return the position of the first."""
        self._position = self._position + words
        self._generator = None
        return self._position - words

    def _pieces(self, count: int, dtype: str) -> NDArray[np.unsignedinteger]:
        """The next words, cut into `count` unsigned numbers."""
        if isinstance(self._key, Tensor):
            raise ValueError("the host cannot draw from a stream whose key is on the device")
        if self._generator is None:
            self._generator = np.random.Philox(key=self._key, counter=self._position // 4)
            self._generator.random_raw(self._position % 4)
        words = self._generator.random_raw(-(-count * np.dtype(dtype).itemsize // 8))
        self._position += len(words)
        return words.astype("<u8", copy=False).view(dtype)[:count]


class _Dropout(torch.autograd.Function):
    """Multiplying by a mask is its own derivative."""

    @staticmethod
    def forward(ctx: Any, x: Tensor, masked: Callable[[Tensor], Tensor]) -> Tensor:
        ctx.masked = masked
        return masked(x)

    @staticmethod
    def backward(ctx: Any, gradient: Tensor) -> tuple[Tensor, None]:
        return ctx.masked(gradient), None


@lru_cache(maxsize=64)
def _limit_and_scale(dropped: float, dtype: torch.dtype) -> tuple[int, float]:
    """The smallest 16-bit number that is kept, and the factor, rounded to float32 and then to `dtype`."""
    limit = round(dropped * 65_536)
    bits = int(np.float32(65_536 / (65_536 - limit)).view(np.uint32))
    if dtype == torch.bfloat16:
        bits = (bits + 0x7FFF + (bits >> 16 & 1)) & 0xFFFF0000
    return min(max(limit, 0), 65_536), float(np.uint32(bits).view(np.float32))
