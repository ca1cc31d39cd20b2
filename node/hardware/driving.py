"""Runs the executor's generators to completion, for callers that do not need their heartbeats."""

from __future__ import annotations

from collections.abc import Generator
from typing import TypeVar, cast

T = TypeVar("T")


def result_of(steps: Generator[None, None, T]) -> T:
    """Exhaust a generator and return its return value."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            return cast(T, stop.value)
