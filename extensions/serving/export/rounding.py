"""Rounds merged weights without losing the adapter's update, and measures how much of the update a file holds.

A base model's weights are exactly representable in their stored type. If an update is smaller than half the distance
to the next representable value, rounding to nearest puts the weight back. Stochastic rounding is right on average, but
adds more noise, so it is used only where rounding to nearest distorts the update.

After six DPO steps on SmolLM2-135M, the adapter's reward margin was 0.300. Merged into bf16, it was 0.085 with rounding
to nearest, and 0.302 with `export` (`pytest -m soak -s tests/unit/extensions/serving/export/test_real_model.py`).
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from math import inf, sqrt
from typing import Protocol
from zlib import crc32

import numpy as np
import torch
from torch import Tensor

_CHUNK_WEIGHTS = 2**20  # Bounds temporary memory. It is a multiple of every quantisation's block size.
_BIAS_MAX = 0.01  # The share of a chunk's update that rounding to nearest may lose or add.
_TIE_BREAKING_STRENGTH = 1 / 16  # as a share of the distance between two representable values
_CHANCE_MAX = 0.03  # A stochastic rounding that misses the update by more than this share is drawn again.
_DRAWS_MAX = 8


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
        error = values - near.float()
        far = torch.nextafter(near, torch.full_like(near, inf).copysign(error.to(self.dtype)))
        return torch.where(uniform < error / (far.float() - near.float()), far, near).float()


@dataclass(slots=True)
class UpdateMeasurement:
    """Compares written weights with the exact merge, over all tensors that the adapter changes."""

    _projection: float = 0.0
    _update_squares: float = 0.0
    _error_squares: float = 0.0

    def add(self, before: Tensor, after: Tensor, written: Tensor, number_format: NumberFormat) -> None:
        """Count one tensor, given its exact values without and with the adapter, and the values read from the file."""
        for base, merged, stored in _chunks(before, after, written):
            update = merged - base
            if update.any():
                self._projection += _dot(stored - number_format.nearest(base), update)
                self._update_squares += _dot(update, update)
                error = stored - merged
                self._error_squares += _dot(error, error)

    @property
    def is_empty(self) -> bool:
        """Whether the adapter changes no weight."""
        return not self._update_squares

    @property
    def kept(self) -> float:
        """How far the weights moved along the update, from the base model in the same type. 1 is the whole update."""
        return 1.0 if self.is_empty else self._projection / self._update_squares

    @property
    def noise(self) -> float:
        """The norm of the rounding error, divided by the norm of the update."""
        return 0.0 if self.is_empty else sqrt(self._error_squares / self._update_squares)


def values_to_write(before: Tensor, after: Tensor, number_format: NumberFormat, seed: str) -> Tensor:
    """Return float32 values that still hold the update from `before` to `after` once they are rounded to nearest."""
    generator = np.random.Generator(np.random.PCG64(crc32(seed.encode())))
    values = torch.empty(after.shape, dtype=torch.float32)
    for base, merged, output in _chunks(before, after, values):
        output.copy_(_chunk_to_write(base, merged, number_format, generator))
    return values


def _chunk_to_write(
    base: Tensor, merged: Tensor, number_format: NumberFormat, generator: np.random.Generator
) -> Tensor:
    update = merged - base
    update_squares = _dot(update, update)
    if not update_squares:
        return merged
    target = number_format.nearest(base) + update

    def is_unbiased(values: Tensor) -> bool:
        """A miss within four standard errors is chance, which evens out over the model."""
        error = target - number_format.nearest(values)
        terms = error * update
        return abs(_dot(error, update)) <= _BIAS_MAX * update_squares + 4 * sqrt(_dot(terms, terms))

    def dithered(strength: float) -> Tensor:
        uniform = 0.5 + strength * (torch.from_numpy(generator.random(len(merged), dtype=np.float32)) - 0.5)
        return torch.where(update == 0, merged, number_format.dithered(merged, uniform))

    if is_unbiased(merged):
        return merged
    # Many bfloat16 weights lie exactly between two quantisation levels, where any update would decide the rounding and
    # so be exaggerated. Breaking these ties at random adds almost no noise.
    if not isinstance(number_format, FloatFormat) and is_unbiased(values := dithered(_TIE_BREAKING_STRENGTH)):
        return values
    best_values = merged
    best_miss = inf
    for _ in range(_DRAWS_MAX):
        values = dithered(1)
        miss = abs(_dot(target - number_format.nearest(values), update)) / update_squares
        if miss < best_miss:
            best_values = values
            best_miss = miss
        if miss <= _CHANCE_MAX:
            break
    return best_values


def _chunks(*tensors: Tensor) -> Iterator[list[Tensor]]:
    for parts in zip(*(torch.split(tensor.reshape(-1), _CHUNK_WEIGHTS) for tensor in tensors), strict=True):
        yield [part.float() for part in parts]


def _dot(left: Tensor, right: Tensor) -> float:
    """Return the dot product. Unlike PyTorch's, NumPy's sum does not depend on the number of threads."""
    return float((left * right).numpy().sum(dtype=np.float64))
