"""Delays each sleep of the machine until the node has prepared for it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import structlog
import trio

from .bus import RETRY_S, BusError, open_bus

WAKE_TIMEOUT_S = 300.0
"""Work continues after this long even without logind's signal. The clock stands still while the machine sleeps."""
log = structlog.get_logger()


async def follow_sleep(prepare: Callable[[], Awaitable[None]], resume: Callable[[], None]) -> None:
    """Call `prepare` before each sleep and `resume` after it, until cancelled. Without logind, neither is called."""
    while True:
        try:
            async with open_bus("SYSTEM") as bus:
                await bus.subscribe_to_sleep()
                while True:
                    async with bus.logind_lock("sleep", "Saving jobs and releasing the GPU", "delay"):
                        await bus.wait_until(is_sleeping=True)
                        await prepare()
                    try:
                        with trio.move_on_after(WAKE_TIMEOUT_S):
                            await bus.wait_until(is_sleeping=False)
                    finally:
                        resume()
        except BusError as error:
            log.debug("sleep cannot be followed", cause=str(error))
        await trio.sleep(RETRY_S)
