"""Holds a compute session open in a task of its own, so that any task can close it."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Any

import trio

from ....protocol.errors import CyxError
from ....protocol.ports.compute import ComputeMode, Order, WorkSession
from ...wire.supervision import plain_nursery

BeginWork = Callable[[Order], AbstractAsyncContextManager[WorkSession]]


@dataclass(slots=True)
class SessionHandle:
    """A handle to an open session."""

    session: WorkSession
    mode: ComputeMode
    _scope: trio.CancelScope
    _closed: trio.Event = field(default_factory=trio.Event)

    async def close(self) -> None:
        """Close the session and wait until its device memory is free. It closes even if this call is cancelled."""
        self._scope.cancel()
        await self._closed.wait()


async def open_session(nursery: trio.Nursery, begin_work: BeginWork, order: Order) -> SessionHandle:
    """Open a session that lasts until it is closed or `nursery` is cancelled. Errors during opening propagate."""
    handle: SessionHandle = await nursery.start(_hold, begin_work, order)
    return handle


async def _hold(begin_work: BeginWork, order: Order, task_status: Any) -> None:
    handle: SessionHandle | None = None
    try:
        with trio.CancelScope() as scope:
            async with plain_nursery(), begin_work(order) as session:
                handle = SessionHandle(session, order.mode, scope)
                task_status.started(handle)
                await trio.sleep_forever()
    except CyxError:
        if handle is None:  # Once the session is open, its users get the error from their own calls.
            raise
    finally:
        if handle is not None:
            handle._closed.set()
