"""Computes a column's minimum, maximum, mean and standard deviation incrementally."""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np

from ...executor.data.tensors import Array, as_numeric
from .manifest import Statistics

_CHUNK_ELEMENTS = 1 << 20  # The number of values converted to float64 at a time.


class RunningMoments:
    """Accumulates the statistics of one column, merging pieces with the formula of Chan, Golub and LeVeque."""

    def __init__(self) -> None:
        self._count = 0
        self._mean = 0.0
        self._squared_deviations = 0.0
        self._minimum = math.inf
        self._maximum = -math.inf
        self._missing = 0

    def add(self, array: Array, missing_classes: Sequence[int] = ()) -> None:
        """Add the next piece of the column. Non-finite values count as missing, and so do the given class indices."""
        flat = as_numeric(np.ascontiguousarray(array)).reshape(-1)
        if flat.dtype.kind == "c":
            return
        for first in range(0, len(flat), _CHUNK_ELEMENTS):
            numbers = flat[first : first + _CHUNK_ELEMENTS].astype(np.float64)
            finite_values = numbers[np.isfinite(numbers)]
            self._missing += len(numbers) - len(finite_values) + int(np.isin(numbers, missing_classes).sum())
            if len(finite_values):
                self._merge(finite_values)

    def _merge(self, numbers: Array) -> None:
        count = len(numbers)
        mean = float(numbers.mean())
        delta = mean - self._mean
        total = self._count + count
        self._squared_deviations += float(((numbers - mean) ** 2).sum()) + delta**2 * self._count * count / total
        self._mean += delta * count / total
        self._count = total
        self._minimum = min(self._minimum, float(numbers.min()))
        self._maximum = max(self._maximum, float(numbers.max()))

    def statistics(self) -> Statistics:
        """Return the statistics of all values added so far."""
        if not self._count:
            return Statistics(None, None, None, None, self._missing)
        deviation = math.sqrt(self._squared_deviations / self._count)
        return Statistics(self._minimum, self._maximum, self._mean, deviation, self._missing)
