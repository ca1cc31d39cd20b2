"""Postpones a warning about the choice of chain until it is used, so that a mistake in another option stands alone."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

_callbacks: list[Callable[[], None]] = []


@contextmanager
def on_first_use(callback: Callable[[], None]) -> Iterator[None]:
    """Call `callback` once if this process opens an RPC client while the context is open."""
    _callbacks.append(callback)
    try:
        yield
    finally:
        if callback in _callbacks:
            _callbacks.remove(callback)


def report_use() -> None:
    """Call and forget the callbacks of `on_first_use`."""
    while _callbacks:
        _callbacks.pop()()
