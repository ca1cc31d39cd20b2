"""The random numbers of a training job, which are identical on all hardware.

They come from `kernels.philox`, because torch's generators differ between CPUs and GPUs. Each step or evaluation batch
has its own keyed stream, which is consumed in graph order. A device with our kernels generates the numbers itself, and
any other device gets a copy from the host.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from copy import copy
from functools import cached_property
from hashlib import sha256
from typing import Literal

import torch
from torch import Tensor

from ..kernels.philox import PhiloxStream
from ..kernels.registry import kernels_for

CPU = torch.device("cpu")


class RandomStream:
    """The random stream of one step or evaluation batch. `PhiloxStream` defines the distributions."""

    def __init__(self, purpose: Literal["step", "evaluation"], *numbers: int) -> None:
        self._name = b"cyx/draws/" + purpose.encode() + struct.pack(f"<{len(numbers)}Q", *numbers)

    @cached_property
    def _stream(self) -> PhiloxStream:
        """The underlying generator, created lazily because many graphs use no random numbers."""
        return PhiloxStream(int.from_bytes(sha256(self._name).digest()[:16], "little"))

    def fork(self) -> RandomStream:
        """Return an independent copy that continues with the same numbers."""
        clone = copy(self)
        clone._stream = self._stream.fork()
        return clone

    @classmethod
    def from_device(cls, origin: Tensor) -> RandomStream:
        """Create a stream for CUDA graph capture. Each replay reads its key and position from the tensor `origin`."""
        rng = cls("step")
        rng._stream = PhiloxStream(origin)
        return rng

    @property
    def origin(self) -> tuple[int, int, int]:
        """The stream's key and position. See `PhiloxStream.origin`."""
        return self._stream.origin

    @property
    def position(self) -> int:
        """The number of 64-bit words consumed so far."""
        return self._stream.position

    def seek(self, position: int) -> None:
        """Move the stream to `position`."""
        self._stream.skip(position - self._stream.position)

    def uniform(self, shape: Sequence[int], device: torch.device = CPU) -> Tensor:
        """Return uniform float32 values in [0, 1)."""
        return self._stream.uniform(shape, kernels_for(device)).to(device)

    def integers(self, low: int, high: int, shape: Sequence[int], device: torch.device = CPU) -> Tensor:
        """Return uniform int64 values in [low, high)."""
        return self._stream.integers(low, high, shape, kernels_for(device)).to(device)

    def permutation(self, count: int, device: torch.device = CPU) -> Tensor:
        """Return a random permutation of `range(count)`, as int64."""
        return self._stream.permutation(count, kernels_for(device)).to(device)

    def normal(self, shape: Sequence[int], device: torch.device = CPU) -> Tensor:
        """Return standard normal float32 values."""
        return self._stream.normal(shape, kernels_for(device)).to(device)

    def mask(self, shape: Sequence[int], p: float, device: torch.device = CPU) -> Tensor:
        """Return a float32 dropout mask, which is 0 with probability `p` and otherwise preserves the mean."""
        return self._stream.mask(shape, p, kernels_for(device)).to(device)

    def dropout(self, x: Tensor, p: float) -> Tensor:
        """Multiply `x` by a dropout mask of its shape."""
        return self._stream.dropout(x, p, kernels_for(x.device))
