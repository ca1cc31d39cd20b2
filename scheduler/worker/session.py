"""Holds a compute session open in a task of its own, so that any task can close it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

import trio

from ...protocol.errors import CyxError
from ...protocol.ports.compute import Compute, Order, WorkSession
from ..wire.supervision import plain_nursery


@dataclass(slots=True)
class HeldSession:
    """An open session. `job` is its order's, which names its checkpoints."""

    session: WorkSession
    job: bytes
    _scope: trio.CancelScope
    _closed: trio.Event = field(default_factory=trio.Event)

    async def close(self) -> None:
        """Returns when the device's memory is free. The session also closes if this call is cancelled."""
        self._scope.cancel()
        await self._closed.wait()


async def open_session(nursery: trio.Nursery, compute: Compute, order: Order) -> HeldSession:
    """It stays open until it is closed or the nursery is cancelled. Raises what opening it raises."""
    held: HeldSession = await nursery.start(_hold, compute, order)
    return held


async def _hold(compute: Compute, order: Order, task_status: Any) -> None:
    held: HeldSession | None = None
    try:
        with trio.CancelScope() as scope:
            async with plain_nursery(), compute.work(order) as session:
                task_status.started(held := HeldSession(session, order.job, scope))
                await trio.sleep_forever()
    except CyxError:
        if held is None:  # afterwards whoever uses the session is told
            raise
    finally:
        if held is not None:
            held._closed.set()
