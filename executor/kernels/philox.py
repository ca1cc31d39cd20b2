"""Random distributions built on Philox4x64-10, with bitwise identical results on every device.

NumPy's raw Philox stream is the reference. Words are converted to floating point only by operations that are exact or
rounded once, so no logarithm or sine is used. Each call starts at a new word. Values are generated on the device of
`kernels`, or on the CPU if that is None, and one stream may mix both.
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

_UNIFORMS_PER_NORMAL = 12
"""The uniform 16-bit values summed per normal value. Their standard deviation is 2^16, to a relative 1e-10."""
_DROPOUTS = {torch.float32: Distribution.DROPOUT_FLOAT32, torch.bfloat16: Distribution.DROPOUT_BFLOAT16}


class PhiloxStream:
    """The stream of a 128-bit key. `key` may also be a device tensor with an `origin`, read when a kernel runs."""

    def __init__(self, key: int | Tensor) -> None:
        self._key = key
        self._position = 0
        self._generator: np.random.Philox | None = None  # at `_position`, if there is one

    def fork(self) -> PhiloxStream:
        """Return an independent copy at the same position."""
        clone = copy(self)
        clone._generator = None
        return clone

    @property
    def position(self) -> int:
        """The number of 64-bit words consumed so far."""
        return self._position

    @property
    def origin(self) -> tuple[int, int, int]:
        """The stream's state: the key's low word, its high word, and the position."""
        assert isinstance(self._key, int), "the key is in device memory"
        return self._key % 2**64, self._key >> 64, self._position

    def uniform(self, shape: Sequence[int], kernels: DeviceKernels | None) -> Tensor:
        """Return uniform multiples of 2^-24 in [0, 1)."""
        if kernels is not None:
            return self._generate(kernels, Distribution.UNIFORM, shape)
        words = (self._draw_unsigned(math.prod(shape), "<u4") >> 8).astype(np.float32)
        return torch.from_numpy(words * np.float32(2.0**-24)).reshape(tuple(shape))

    def integers(self, low: int, high: int, shape: Sequence[int], kernels: DeviceKernels | None) -> Tensor:
        """Return uniform int64 values in [low, high). The modulo bias is at most 2^-32 of the span."""
        if not -(2**63) <= low < high <= 2**63 or high - low == 2**64:
            raise ValueError(f"cannot draw random integers from {low} to {high}")
        if kernels is not None:
            return self._generate(kernels, Distribution.INTEGERS, shape, low=low, span=high - low)
        words = self._draw_unsigned(math.prod(shape), "<u8") % np.uint64(high - low)
        return torch.from_numpy(words.astype(np.int64) + low).reshape(tuple(shape))

    def permutation(self, count: int, kernels: DeviceKernels | None) -> Tensor:
        """Return a random int64 permutation of `range(count)`, by sorting random words."""
        if kernels is not None:
            # torch sorts signed integers. The offset of 2^63 gives them the order of the unsigned words.
            return self._generate(kernels, Distribution.INTEGERS, (count,), low=2**63).argsort(stable=True)
        return torch.from_numpy(np.argsort(self._draw_unsigned(count, "<u8"), kind="stable"))

    def normal(self, shape: Sequence[int], kernels: DeviceKernels | None) -> Tensor:
        """Return approximately standard normal values within ±6, as sums of uniform values."""
        if kernels is not None:
            return self._generate(kernels, Distribution.NORMAL, shape)
        words = self._draw_unsigned(_UNIFORMS_PER_NORMAL * math.prod(shape), "<u2").reshape(-1, _UNIFORMS_PER_NORMAL)
        centred = words.sum(axis=1, dtype=np.int32) - _UNIFORMS_PER_NORMAL * 0xFFFF // 2
        return torch.from_numpy(centred.astype(np.float32) * np.float32(2.0**-16)).reshape(tuple(shape))

    def mask(self, shape: Sequence[int], p: float, kernels: DeviceKernels | None) -> Tensor:
        """Return a mean-preserving dropout mask that is 0 with probability `p`, rounded to steps of 2^-16."""
        limit, scale = _limit_and_scale(p, torch.float32)
        if kernels is not None:
            return self._generate(kernels, Distribution.MASK, shape, low=limit, scale=scale)
        keep_mask = self._draw_unsigned(math.prod(shape), "<u2") >= limit
        return torch.from_numpy(keep_mask * np.float32(scale)).reshape(tuple(shape))

    def dropout(self, x: Tensor, p: float, kernels: DeviceKernels | None) -> Tensor:
        """Apply dropout to `x`. The kernel stores no mask, and regenerates it in the backward pass."""
        # The product of a tensor that is not contiguous keeps its strides, and a later view may rely on them.
        # A dispatch mode, such as a juror's perturbation, must see the multiplication.
        if kernels is None or x.dtype not in _DROPOUTS or not x.is_contiguous() or is_in_torch_dispatch_mode():
            return x * self.mask(x.shape, p, kernels).to(x.device, x.dtype)
        distribution = _DROPOUTS[x.dtype]
        (limit, scale) = _limit_and_scale(p, x.dtype)
        key = self._key
        position = self.skip(distribution.words(x.numel()))

        def apply_mask(source: Tensor) -> Tensor:
            source = source.resolve_neg().contiguous()
            return kernels.philox(key, position, distribution, source.shape, low=limit, scale=scale, source=source)

        return _Dropout.apply(x, apply_mask)  # type: ignore[no-any-return,no-untyped-call]

    def _generate(
        self, kernels: DeviceKernels, distribution: Distribution, shape: Sequence[int], **options: Any
    ) -> Tensor:
        position = self.skip(distribution.words(math.prod(shape)))
        return kernels.philox(self._key, position, distribution, shape, **options)

    def skip(self, words: int) -> int:
        """Advance the stream by `words`, and return the previous position."""
        self._position = self._position + words
        self._generator = None
        return self._position - words

    def _draw_unsigned(self, count: int, dtype: str) -> NDArray[np.unsignedinteger]:
        """Draw `count` unsigned integers of `dtype` from the next words, on the host."""
        if isinstance(self._key, Tensor):
            raise ValueError("the host cannot draw from a stream whose key is on the device")
        if self._generator is None:
            self._generator = np.random.Philox(key=self._key, counter=self._position // 4)
            self._generator.random_raw(self._position % 4)
        words = self._generator.random_raw(-(-count * np.dtype(dtype).itemsize // 8))
        self._position += len(words)
        return words.astype("<u8", copy=False).view(dtype)[:count]


class _Dropout(torch.autograd.Function):
    """Dropout that applies the same mask function to the input and to the gradient."""

    @staticmethod
    def forward(ctx: Any, x: Tensor, apply_mask: Callable[[Tensor], Tensor]) -> Tensor:
        ctx.apply_mask = apply_mask
        return apply_mask(x)

    @staticmethod
    def backward(ctx: Any, gradient: Tensor) -> tuple[Tensor, None]:
        return ctx.apply_mask(gradient), None


@lru_cache(maxsize=64)
def _limit_and_scale(p: float, dtype: torch.dtype) -> tuple[int, float]:
    """Return the smallest 16-bit value that dropout keeps, and its scale, rounded to float32 and then `dtype`."""
    limit = round(p * 65_536)
    bits = int(np.float32(65_536 / (65_536 - limit)).view(np.uint32))
    if dtype == torch.bfloat16:
        bits = (bits + 0x7FFF + (bits >> 16 & 1)) & 0xFFFF0000
    return min(max(limit, 0), 65_536), float(np.uint32(bits).view(np.float32))
