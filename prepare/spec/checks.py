"""Checks single values of settings, and suggests a name for a misspelt one."""

from __future__ import annotations

import difflib
from collections.abc import Collection
from numbers import Real
from typing import Any, TypeVar

from ...protocol.errors import LocalError

Word = TypeVar("Word", bound=str)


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


def word(name: str, value: Any, choices: tuple[Word, ...]) -> Word:
    """Return `value` if it is one of `choices`. Raises LocalError."""
    if not isinstance(value, str) or value not in choices:
        description = repr(value) if isinstance(value, str) else getattr(value, "__name__", type(value).__name__)
        raise LocalError(f"{description} is unknown", field=name, fix=f"one of {', '.join(map(repr, choices))}")
    return choices[choices.index(value)]


def flag(name: str, value: Any) -> bool:
    """Return `value` if it is True or False. Raises LocalError."""
    if type(value) is not bool:
        raise LocalError(f"{value!r:.60} is not allowed", field=name, fix="True or False")
    return value


def nearest(name: str, candidates: Collection[str], cutoff: float = 0.8) -> str:
    """Return the closest match for a possibly misspelt name, or "" if nothing is close."""
    return next(iter(difflib.get_close_matches(name.lower(), sorted(candidates), n=1, cutoff=cutoff)), "")
