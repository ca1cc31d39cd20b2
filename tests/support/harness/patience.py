"""How tests wait: for the event, never for the clock, so that they are as green on a loaded laptop as on a server."""

from __future__ import annotations

from collections.abc import Callable

import trio

HANG_S = 900.0  # ends a test that hangs. Whatever is waited for comes in a fraction of it on the slowest of machines.


async def until(condition: Callable[[], object]) -> None:
    """Wait for any state of any object."""
    with trio.fail_after(HANG_S):
        while not condition():  # noqa: ASYNC110 -- objects of every kind, most of them without an event
            await trio.sleep(0.02)
