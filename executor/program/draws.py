"""All random numbers of a training job, equal on every kind of hardware.

They come from `kernels.philox`, never from torch's generators, which differ between CPUs and GPUs. A key names the
place (a step, an evaluation batch); within it, calls follow one another, so a mask depends only on its place in the
graph. A device with kernels generates its numbers itself; any other gets a copy from the host.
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
    """The random stream of one place in a training job. `PhiloxStream` defines the distributions."""

    def __init__(self, place: Literal["step", "evaluation"], *numbers: int) -> None:
        self._name = b"cyx/draws/" + place.encode() + struct.pack(f"<{len(numbers)}Q", *numbers)

    @cached_property
    def _stream(self) -> PhiloxStream:
        """Made at the first draw: many graphs have none."""
        return PhiloxStream(int.from_bytes(sha256(self._name).digest()[:16], "little"))

    def fork(self) -> RandomStream:
        """An independent copy that draws the same numbers from here on."""
        other = copy(self)
        other._stream = self._stream.fork()
        return other

    @classmethod
    def from_device(cls, origin: Tensor) -> RandomStream:
        """For a CUDA graph: each replay continues the stream whose `origin` this tensor holds by then."""
        draws = cls("step")
        draws._stream = PhiloxStream(origin)
        return draws

    @property
    def origin(self) -> tuple[int, int, int]:
        """See `PhiloxStream.origin`."""
        return self._stream.origin

    @property
    def position(self) -> int:
        """How many words of the stream have been drawn."""
        return self._stream.position

    def seek(self, position: int) -> None:
        """Go on from there."""
        self._stream.skip(position - self._stream.position)

    def share(self, shape: Sequence[int], device: torch.device = CPU) -> Tensor:
        """Uniform float32 from 0 to 1, without 1."""
        return self._stream.uniform(shape, kernels_for(device)).to(device)

    def integers(self, low: int, high: int, shape: Sequence[int], device: torch.device = CPU) -> Tensor:
        """Uniform int64 from `low` to `high`, without `high`."""
        return self._stream.integers(low, high, shape, kernels_for(device)).to(device)

    def permutation(self, count: int, device: torch.device = CPU) -> Tensor:
        """The numbers from 0 to `count`, without it, in random order; int64."""
        return self._stream.permutation(count, kernels_for(device)).to(device)

    def normal(self, shape: Sequence[int], device: torch.device = CPU) -> Tensor:
        """float32 with mean 0 and standard deviation 1."""
        return self._stream.normal(shape, kernels_for(device)).to(device)

    def mask(self, shape: Sequence[int], dropped: float, device: torch.device = CPU) -> Tensor:
        """A dropout mask of float32: 0 with probability `dropped`, else the factor that preserves the mean."""
        return self._stream.mask(shape, dropped, kernels_for(device)).to(device)

    def dropout(self, x: Tensor, dropped: float) -> Tensor:
        """`x` times the `mask` of its shape."""
        return self._stream.dropout(x, dropped, kernels_for(x.device))
