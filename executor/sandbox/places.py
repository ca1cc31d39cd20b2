"""Limits the number of worker processes, evicting idle sessions when others are waiting.

A session lasts until its contract ends, which takes twelve hours if the buyer never signs. Without eviction, four such
buyers could block all of a node's work and verification. The owner of an evicted session finds it dead, and recomputes
any state that is still requested.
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
    """Allows at most `limit` worker processes at a time."""

    def __init__(self, limit: int) -> None:
        self._semaphore = trio.Semaphore(limit)
        self._pipes = list[WorkerPipe]()
        self._unblocked: trio.Event | None = None

    async def block(self) -> None:
        """Kill all processes and wait for their end. No other starts until `unblock`."""
        self._unblocked = self._unblocked or trio.Event()
        for pipe in self._pipes:
            pipe.kill()
        await self.wait_for_exits()

    async def wait_for_exits(self) -> None:
        for pipe in tuple(self._pipes):
            await pipe.wait_for_exit()

    def unblock(self) -> None:
        if self._unblocked is not None:
            self._unblocked.set()
            self._unblocked = None

    @asynccontextmanager
    async def hold(self, worker: AbstractAsyncContextManager[WorkerPipe]) -> AsyncIterator[WorkerPipe]:
        """Wait for capacity, then enter `worker` and yield its pipe."""
        await self._acquire()
        pipe: WorkerPipe | None = None
        try:
            while self._unblocked is not None:
                await self._unblocked.wait()
            async with worker as pipe:
                self._pipes.append(pipe)
                yield pipe
        finally:
            if pipe is None:
                self._semaphore.release()
            elif pipe in self._pipes:
                self._release(pipe)

    async def _acquire(self) -> None:
        while True:
            if not self._semaphore.value:
                self._evict_idle()
            with trio.move_on_after(SESSION_IDLE_S / 10):
                return await self._semaphore.acquire()

    def _evict_idle(self) -> None:
        """Kill the longest-idle session, if it has been idle for at least `SESSION_IDLE_S`."""
        idlest_pipe = min(self._pipes, key=lambda pipe: pipe.idle_since_s, default=None)
        if idlest_pipe is not None and idlest_pipe.idle_since_s + SESSION_IDLE_S <= trio.current_time():
            log.info("idle session ended", idle_s=round(trio.current_time() - idlest_pipe.idle_since_s))
            idlest_pipe.kill()
            self._release(idlest_pipe)

    def _release(self, pipe: WorkerPipe) -> None:
        self._pipes.remove(pipe)
        self._semaphore.release()
