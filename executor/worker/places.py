"""Places for sessions: so many processes, and no more, have a share of this machine's memory.

A session stays until its contract has ended, which takes twelve hours where a buyer does not sign, and four such buyers
kept a node from all work and from judging. So one that nobody has asked for anything lately makes room for who would
have to wait. Its owner finds it dead, and computes again what somebody still wants to see.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager

import structlog
import trio

from ..limits import SESSION_IDLE_S
from .pipes import WorkerPipe

log = structlog.get_logger()


class ProcessLimiter:
    """`most` in all."""

    def __init__(self, most: int) -> None:
        self._free = trio.Semaphore(most)
        self._held = list[WorkerPipe]()

    @asynccontextmanager
    async def hold(self, worker: AbstractAsyncContextManager[WorkerPipe]) -> AsyncIterator[WorkerPipe]:
        """Enter `worker` once there is a place."""
        await self._find()
        pipe: WorkerPipe | None = None
        try:
            async with worker as pipe:
                self._held.append(pipe)
                yield pipe
        finally:
            if pipe is None:
                self._free.release()
            elif pipe in self._held:
                self._leave(pipe)

    async def _find(self) -> None:
        while True:
            if not self._free.value:
                self._make_room()
            with trio.move_on_after(SESSION_IDLE_S / 10):
                return await self._free.acquire()

    def _make_room(self) -> None:
        """End the session that has been idle for longest, if that is long enough."""
        longest = min(self._held, key=lambda pipe: pipe.idle_since_s, default=None)
        if longest is not None and longest.idle_since_s + SESSION_IDLE_S <= trio.current_time():
            log.info("idle session ended", idle_s=round(trio.current_time() - longest.idle_since_s))
            longest.kill()
            self._leave(longest)

    def _leave(self, pipe: WorkerPipe) -> None:
        self._held.remove(pipe)
        self._free.release()
