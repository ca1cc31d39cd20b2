"""Checks single values of settings. Importing this module does not import torch."""

from __future__ import annotations

from numbers import Real
from typing import Any

from ...protocol.errors import LocalError


def whole(name: str, value: Any, low: int, high: int) -> int:
    """Return `value` if it is a whole number in range. Raises LocalError."""
    if type(value) is not int or not low <= value <= high:
        raise LocalError(f"{value!r:.60} is not allowed", field=name, fix=f"a whole number from {low} to {high}")
    return int(value)


def number(name: str, value: Any, low: float, high: float) -> float:
    """Return `value` as a float if it is a number in range. Raises LocalError."""
    if isinstance(value, bool) or not isinstance(value, Real) or not low <= value <= high:  # type: ignore[operator]
        raise LocalError(f"{value!r:.60} is not allowed", field=name, fix=f"a number from {low:g} to {high:g}")
    return float(value)
