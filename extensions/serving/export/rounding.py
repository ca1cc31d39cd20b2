"""Rounds merged weights without losing the adapter's update, and measures how much of the update a file holds.

A base model's weights are exactly representable in their stored type. If an update is smaller than half the distance
to the next representable value, rounding to nearest puts the weight back. Stochastic rounding is right on average, but
adds more noise, so it is used only where rounding to nearest distorts the update.

After six DPO steps on SmolLM2-135M, the adapter's reward margin was 0.300. Merged into bf16, it was 0.085 with rounding
to nearest, and 0.302 with `export` (`pytest -m soak -s tests/unit/extensions/serving/export/test_real_model.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from math import inf, isclose, isfinite, sqrt
from typing import Protocol
from zlib import crc32

import numpy as np
import torch
from torch import Tensor

_CHUNK_WEIGHTS = 2**20  # The kind of rounding is chosen for each chunk, so this size determines the written bytes.
# A chunk is computed in pieces, whose temporary tensors stay in the CPU's caches. With smaller ones, threads would wait
# for the GIL. The size is a multiple of every quantisation's block size.
PIECE_WEIGHTS = 2**18
_BIAS_MAX = 0.01  # The share of a chunk's update that rounding to nearest may lose or add.
_TIE_BREAKING_STRENGTH = 1 / 16  # as a share of the distance between two representable values
_CHANCE_MAX = 0.03  # A stochastic rounding that misses the update by more than this share is drawn again.
_DRAWS_MAX = 8
_QUICK_SUM_TOLERANCE = 0.01  # This is far above the relative error of a piece's sum of squares in float32.


class NumberFormat(Protocol):
    """A type in which weights are stored. Its methods take and return flat float32 tensors."""

    def nearest(self, values: Tensor) -> Tensor:
        """Return what a reader gets after `values` have been written."""

    def dithered(self, values: Tensor, uniform: Tensor) -> Tensor:
        """Return numbers that are stored as `values` on average. `uniform` holds random numbers in [0, 1)."""


@dataclass(frozen=True, slots=True)
class FloatFormat:
    """A floating-point type."""

    dtype: torch.dtype

    def nearest(self, values: Tensor) -> Tensor:
        """Round to the nearest value of the type."""
        return values.to(self.dtype).float()

    def dithered(self, values: Tensor, uniform: Tensor) -> Tensor:
        """Round to one of the two neighbouring values, with a probability that falls with its distance."""
        near = values.to(self.dtype)
        near_values = near.float()
        # A float's bits, read as an integer, grow by 1 from each value to the next one that is further from zero.
        bits = near.view(getattr(torch, f"int{8 * self.dtype.itemsize}")).numpy()
        step = (values.numpy().view(np.int32) > near_values.numpy().view(np.int32)).astype(bits.dtype) * 2 - 1
        distance = torch.from_numpy(bits + step).view(self.dtype).float().sub_(near_values)
        probability = (values - near_values).div_(distance)
        step *= uniform.numpy() < probability.numpy()
        return torch.from_numpy(bits + step).view(self.dtype).float()


@dataclass(slots=True)
class UpdateMeasurement:
    """Compares what a reader gets of the written weights with the exact merge, as sums over these weights."""

    update_squares: float = 0.0
    lost: float = 0.0  # the dot product of the update with the part of it that rounding has undone
    lost_squares: float = 0.0  # of each weight's term in `lost`
    error_squares: float = 0.0

    def include(self, other: UpdateMeasurement) -> None:
        """Count the weights of another measurement too, unless the adapter changes none of them."""
        if not other.is_empty:
            self.update_squares += other.update_squares
            self.lost += other.lost
            self.lost_squares += other.lost_squares
            self.error_squares += other.error_squares

    @property
    def is_empty(self) -> bool:
        """Whether the adapter changes no weight."""
        return not self.update_squares

    @property
    def bias_limit(self) -> float:
        """The largest `lost` of an unbiased rounding. Four standard errors are chance, which evens out over a model."""
        return _BIAS_MAX * self.update_squares + 4 * sqrt(self.lost_squares)

    @property
    def kept(self) -> float:
        """How far the weights moved along the update, from the base model in the same type. 1 is the whole update."""
        return 1.0 if self.is_empty else 1 - self.lost / self.update_squares

    @property
    def noise(self) -> float:
        """The norm of the rounding error, divided by the norm of the update."""
        return 0.0 if self.is_empty else sqrt(self.error_squares / self.update_squares)


def chunks(tensor: Tensor) -> tuple[Tensor, ...]:
    """Split a tensor into the flat parts that are rounded together."""
    return torch.split(tensor.reshape(-1), _CHUNK_WEIGHTS)


def chunks_to_write(
    before: Tensor, after: Tensor, number_format: NumberFormat, seed: str, measurement: UpdateMeasurement
) -> Iterator[Tensor]:
    """Yield float32 chunks that still hold the update from `before` to `after` once they are rounded to nearest.

    Each is counted in `measurement`. Raises OverflowError if the type cannot hold a value.
    """
    generator = np.random.Generator(np.random.PCG64(crc32(seed.encode())))
    for base, merged in zip(chunks(before), chunks(after), strict=True):
        values, chunk_measurement = _chunk_to_write(base, merged.float(), number_format, generator)
        if not isfinite(chunk_measurement.error_squares):
            raise OverflowError
        measurement.include(chunk_measurement)
        yield values


def _chunk_to_write(
    before: Tensor, after: Tensor, number_format: NumberFormat, generator: np.random.Generator
) -> tuple[Tensor, UpdateMeasurement]:
    rounded_before = _rounded(before, number_format)

    def measure_with(sum_of_squares: Callable[[Tensor], float], values: Tensor) -> UpdateMeasurement:
        measurement = UpdateMeasurement()
        for rounded_base, base, merged, piece in _pieces(rounded_before, before, after, values):
            update = merged - base
            measurement.update_squares += sum_of_squares(update)
            stored = number_format.nearest(piece)
            lost = (rounded_base + update).sub_(stored).mul_(update)
            measurement.lost += _sum(lost)
            measurement.lost_squares += sum_of_squares(lost)
            measurement.error_squares += sum_of_squares(torch.sub(stored, merged, out=lost))
        return measurement

    def measure(values: Tensor) -> UpdateMeasurement:
        """The last digits of a quick sum depend on the CPU, so they must not decide between two roundings."""
        quick = measure_with(lambda piece: float(piece.dot(piece)), values)
        limits = quick.bias_limit, _CHANCE_MAX * quick.update_squares
        if any(isclose(abs(quick.lost), limit, rel_tol=_QUICK_SUM_TOLERANCE) for limit in limits):
            return measure_with(lambda piece: _sum(piece * piece), values)
        return quick

    def dithered(strength: float) -> tuple[Tensor, UpdateMeasurement]:
        values = torch.empty_like(after)
        for base, merged, piece in _pieces(before, after, values):
            uniform = torch.from_numpy(generator.random(len(merged), dtype=np.float32))
            if strength != 1:
                uniform = 0.5 + strength * (uniform - 0.5)
            piece.copy_(number_format.dithered(merged, uniform))
            np.copyto(piece.numpy(), merged.numpy(), where=merged.numpy() == base.numpy())
        return values, measure(values)

    best = after, (measurement := measure(after))
    if measurement.is_empty or abs(measurement.lost) <= measurement.bias_limit:
        return best
    # Many bfloat16 weights lie exactly between two quantisation levels, where any update would decide the rounding and
    # so be exaggerated. Breaking these ties at random adds almost no noise.
    if not isinstance(number_format, FloatFormat):
        values, measurement = dithered(_TIE_BREAKING_STRENGTH)
        if abs(measurement.lost) <= measurement.bias_limit:
            return values, measurement
    least_lost = inf
    for _ in range(_DRAWS_MAX):
        values, measurement = dithered(1)
        if abs(measurement.lost) < least_lost:
            best = values, measurement
            least_lost = abs(measurement.lost)
        if abs(measurement.lost) / measurement.update_squares <= _CHANCE_MAX:
            break
    return best


def _rounded(chunk: Tensor, number_format: NumberFormat) -> Tensor:
    if isinstance(number_format, FloatFormat):
        return chunk if chunk.dtype == number_format.dtype else chunk.float().to(number_format.dtype)
    return torch.cat([number_format.nearest(piece.float()) for piece in torch.split(chunk, PIECE_WEIGHTS)])


def _pieces(*tensors: Tensor) -> Iterator[list[Tensor]]:
    """Yield the matching pieces of flat tensors as float32. A tensor that is given twice is converted once."""
    distinct = dict.fromkeys(tensors)
    for start in range(0, len(tensors[0]), PIECE_WEIGHTS):
        pieces = {tensor: tensor[start : start + PIECE_WEIGHTS].float() for tensor in distinct}
        yield [pieces[tensor] for tensor in tensors]


def _sum(values: Tensor) -> float:
    """Unlike PyTorch's, NumPy's sum does not depend on the number of threads."""
    return float(values.numpy().sum(dtype=np.float64))
