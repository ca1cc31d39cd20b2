"""Error boundaries that limit the effect of a failure to one job or message, so that the node keeps running.

A CyxError is expected occasionally: it is logged with its cause, and timeouts handle the consequences. Any other
exception is a bug: it is logged with its traceback, and its job ends. No other scheduler module catches `Exception`.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial

import structlog
import trio

from ...protocol.errors import CyxError, causes
from ...protocol.units import JobId, base58

log = structlog.get_logger()


@asynccontextmanager
async def plain_nursery() -> AsyncIterator[trio.Nursery]:
    """Open a nursery that raises its first error without an exception group, so that `except CyxError` works."""
    try:
        async with trio.open_nursery() as nursery:
            yield nursery
    except BaseExceptionGroup as group:
        errors = [leaf for leaf in causes(group) if not isinstance(leaf, trio.Cancelled)]
        defects = [leaf for leaf in errors if not isinstance(leaf, CyxError)]
        if len(defects) > 1 or not errors:
            raise
        raise (defects or errors)[0] from None


async def supervised(
    job: JobId,
    action: Callable[..., Awaitable[object]],
    *arguments: object,
    on_defect: Callable[[], None] | None = None,
) -> None:
    """Await `action(*arguments)` for `job`, and log any exception instead of raising it.

    `on_defect` is called after an unexpected exception, to end the job. Without it, only this action fails.
    """
    try:
        await action(*arguments)
    except CyxError as error:
        log.warning("effect failed", job=base58(job), effect=_name(action), cause=str(error))
    except Exception:
        # This is a bug, possibly triggered by a peer. It may end the job but must not crash the node.
        log.exception("effect raised", job=base58(job), effect=_name(action))
        if on_defect is not None:
            on_defect()


def contained(action: Callable[..., object], *arguments: object) -> None:
    """Call a handler for external input, and log any exception instead of raising it."""
    try:
        action(*arguments)
    except CyxError as error:
        log.info("could not handle a message", handler=_name(action), cause=str(error))
    except Exception:
        # The message triggered a bug. Drop it and keep the node running.
        log.exception("handler raised", handler=_name(action))


def _name(action: Callable[..., object]) -> str:
    """Return a name for the log. The text of a `partial` would contain all objects that its function can reach."""
    function = action.func if isinstance(action, partial) else action
    return str(getattr(function, "__name__", type(function).__name__))
