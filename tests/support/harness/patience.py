"""Waits for conditions instead of fixed times, so that tests also pass on a loaded machine."""

from __future__ import annotations

from collections.abc import Callable

import trio

HANG_S = 900.0  # ends a test that hangs. Whatever is waited for comes in a fraction of it on the slowest of machines.


async def until(condition: Callable[[], object]) -> None:
    """Poll until the condition is true."""
    with trio.fail_after(HANG_S):
        while not condition():  # noqa: ASYNC110 -- objects of every kind, most of them without an event
            await trio.sleep(0.02)
