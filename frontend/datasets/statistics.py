"""What is told of a column: its bounds, mean and deviation, found piece by piece."""

from __future__ import annotations

import math

import numpy as np

from ...executor.data.tensors import Array, as_numeric
from .manifest import Statistics

_TOGETHER = 1 << 20  # numbers that are widened at a time


class RunningMoments:
    """Counts the numbers of one column; the pieces are put together as Chan, Golub and LeVeque do it."""

    def __init__(self) -> None:
        self._count = 0
        self._mean = 0.0
        self._squares = 0.0
        self._least = math.inf
        self._most = -math.inf
        self._missing = 0

    def add(self, array: Array) -> None:
        """More of the column."""
        flat = as_numeric(np.ascontiguousarray(array)).reshape(-1)
        if flat.dtype.kind == "c":
            return
        for first in range(0, len(flat), _TOGETHER):
            numbers = flat[first : first + _TOGETHER].astype(np.float64)
            there = numbers[np.isfinite(numbers)]
            self._missing += len(numbers) - len(there)
            if len(there):
                self._join(there)

    def _join(self, numbers: Array) -> None:
        count = len(numbers)
        mean = float(numbers.mean())
        apart = mean - self._mean
        total = self._count + count
        self._squares += float(((numbers - mean) ** 2).sum()) + apart**2 * self._count * count / total
        self._mean += apart * count / total
        self._count = total
        self._least = min(self._least, float(numbers.min()))
        self._most = max(self._most, float(numbers.max()))

    def statistics(self) -> Statistics:
        """Of all that was added."""
        if not self._count:
            return Statistics(None, None, None, None, self._missing)
        deviation = math.sqrt(self._squares / self._count)
        return Statistics(self._least, self._most, self._mean, deviation, self._missing)
