"""Lets lower layers say which long phase of preparing a job is running, without knowing how it is shown."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Protocol


class PhaseListener(Protocol):
    """Shows phases to the user."""

    def begin(self, description: str) -> None: ...

    def advance(self, detail: str) -> None: ...


_listener: ContextVar[PhaseListener | None] = ContextVar("phase_listener", default=None)


def begin_phase(description: str) -> None:
    """Say that a phase such as "capturing the training step" begins. It lasts until the next one begins."""
    if (listener := _listener.get()) is not None:
        listener.begin(description)


def advance_phase(detail: str) -> None:
    """Say how far the current phase is, such as "12,000 examples". This is cheap enough to call in a loop."""
    if (listener := _listener.get()) is not None:
        listener.advance(detail)


@contextmanager
def reporting_phases(listener: PhaseListener | None) -> Iterator[None]:
    """Send the phases of this thread to `listener` while the context is open. None hides them."""
    token = _listener.set(listener)
    try:
        yield
    finally:
        _listener.reset(token)
