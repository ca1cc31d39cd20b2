"""The retry schedules, and loops that follow them on the caller's clock.

Only TransientError is retried. A call that succeeds at once never sleeps.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from .errors import TransientError

T = TypeVar("T")
NODE_DELAYS_S = (1.0, 2.0, 4.0, 8.0, 16.0)  # retry delays of a node, which can queue a call that still fails
CLIENT_DELAYS_S = NODE_DELAYS_S[:3]  # retry delays of a client, whose user is waiting


async def retry(
    action: Callable[[], Awaitable[T]], delays_s: Sequence[float], sleep: Callable[[float], Awaitable[object]]
) -> T:
    """Call `action`, and again after each delay while it fails. Raises its last error."""
    for delay_s in delays_s:
        with suppress(TransientError):
            return await action()
        await sleep(delay_s)
    return await action()


def retry_blocking(action: Callable[[], T], delays_s: Sequence[float], sleep: Callable[[float], object]) -> T:
    """Call a blocking `action`, and again after each delay while it fails. Raises its last error."""
    for delay_s in delays_s:
        with suppress(TransientError):
            return action()
        sleep(delay_s)
    return action()
