"""Keeps a warm process, with torch already loaded, from which sessions get their workers.

Starting that process takes about 2 s of CPU time and it holds about 150 MB, so it is stopped after WARM_IDLE_MAX_S
without use. Usually it is a fork server. One sandboxed worker is forked ahead of time, because the buyer waits while an
auction's winner runs its trial. Where forking is not possible, the warm process itself serves one session and is then
replaced.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

import structlog
import trio

from ...protocol.errors import CyxError, DeviceBusy, ExecutionFailed
from ..device.class_digest import class_digest
from ..limits import GPU_RETRY_S, WARM_IDLE_MAX_S, WORKER_FORK_TIMEOUT_S
from .pipes import WorkerPipe
from .wire import Ready

log = structlog.get_logger()


class Pool:
    """Provides a fresh worker process for each session."""

    def __init__(
        self,
        nursery: trio.Nursery,
        start: Callable[[], Awaitable[tuple[WorkerPipe, Ready]]],
        first: WorkerPipe,
        ready: Ready,
        *,
        holders: int,
    ) -> None:
        """Adopt the warm process `first`. All later processes must have the same hardware fingerprint."""
        self._nursery = nursery
        self._start = start
        self._holders = holders
        self._fingerprint = class_digest(ready.description)
        self._warm: WorkerPipe | None = None
        self._next: WorkerPipe | None = None
        """A worker that was forked ahead of time."""
        self._forks = False
        self._start_lock = trio.Lock()
        self._prepare_lock = trio.Lock()
        self._retired: list[WorkerPipe] = []
        self._sessions = 0
        self._expected_until_s = trio.current_time()
        self._keeps_warm = True
        self._killed: WorkerPipe | None = None
        self._preparation = trio.CancelScope()
        self._startup = trio.CancelScope()
        self.failure = ""
        """The error of the last start, if it failed. Starts are retried while the pool is held."""
        self._adopt(first, ready)

    def prepare(self, within_s: float = 0.0) -> None:
        """Prepare a worker in the background, and restart the idle timer after `within_s`."""
        self._expected_until_s = max(self._expected_until_s, trio.current_time() + within_s)
        if not self._prepare_lock.locked() or self._preparation.cancel_called:
            self._nursery.start_soon(self._prepare)

    def keep_warm(self, keeps_warm: bool) -> None:
        """Allow or forbid a warm process, even if the pool is held. Without one, each session starts its own."""
        self._keeps_warm = keeps_warm
        if not keeps_warm:
            self._preparation.cancel()
            if self._warm is not None and not self._forks:  # A fork server never has a GPU open.
                self._killed = self._warm
                self._warm.kill()
                self._nursery.start_soon(self._warm.close)
                self._warm = None
        elif self._holders:
            self.prepare()

    async def wait_for_exits(self) -> None:
        """Wait until a cancelled start and the warm process that `keep_warm` killed are gone."""
        async with self._start_lock:
            if self._killed is not None:
                await self._killed.wait_for_exit()

    def abort_start(self) -> None:
        """Kill the process that is starting, if there is one. Its session fails with DeviceBusy."""
        self._startup.cancel()

    async def hold(self) -> None:
        """Keep a warm process until `release`, even when idle. Raises ExecutionFailed if none can be started."""
        self._holders += 1
        try:
            if self._keeps_warm:
                await self._warm_up()
            if not self._keeps_warm:  # This may have changed during the start.
                self.keep_warm(False)
        except BaseException:
            self.release()
            raise

    def release(self) -> None:
        """Undo one call of `hold`."""
        self._holders -= 1
        self._last_used_s = trio.current_time()

    @asynccontextmanager
    async def worker(self) -> AsyncIterator[WorkerPipe]:
        """Yield a single-use worker. Workers are never reused, because a malicious job may have compromised one."""
        self._sessions += 1
        try:
            async with await self._take() as pipe:
                yield pipe
        finally:
            self._sessions -= 1
            self._last_used_s = trio.current_time()
            while self._retired and not self._sessions:
                await self._retired.pop().close()
            if self._holders and trio.current_effective_deadline() > float("-inf"):
                self.prepare()

    async def close(self) -> None:
        """Stop the pool's processes, after the nursery's tasks have ended. Sessions close their own workers."""
        for pipe in (self._next, self._warm, *self._retired):
            if pipe is not None:
                await pipe.close()

    async def _take(self) -> WorkerPipe:
        worker = self._next
        self._next = None
        if worker is not None and worker.alive:
            return worker
        if worker is not None:
            await worker.close()
        warm = await self._warm_up()
        if not self._forks:
            self._warm = None
            if self._holders:
                self.prepare()  # a session may stay for hours, and CUDA takes seconds to start
            return warm
        try:
            return await fork(warm)
        except ExecutionFailed as error:
            log.warning("worker_parent_replaced", cause=str(error))
            if self._warm is warm:
                self._warm = None
                # Closing the server would kill its running workers, so that waits until they finish.
                self._retired.append(warm)
            return await fork(await self._warm_up())

    async def _prepare(self) -> None:
        async with self._prepare_lock:
            with trio.CancelScope() as self._preparation:
                if self._keeps_warm:
                    await self._prepare_worker()
            if not self._keeps_warm:  # A start can finish although it was cancelled.
                self.keep_warm(False)

    async def _prepare_worker(self) -> None:
        try:
            warm = await self._warm_up()
            if self._forks and self._next is None:
                self._next = await fork(warm)
        except CyxError as error:
            log.warning("worker_not_started", cause=str(error))
        while self.failure and self._holders:
            await trio.sleep(GPU_RETRY_S)
            with suppress(CyxError):
                await self._warm_up()

    async def _warm_up(self) -> WorkerPipe:
        """Return the warm process, starting it if necessary. Concurrent callers share one start."""
        async with self._start_lock:
            if self._warm is not None and self._warm.alive:
                return self._warm
            if self._warm is not None:
                await self._warm.close()
            with trio.CancelScope() as self._startup:
                return await self._start_warm()
            raise DeviceBusy("the machine is going to sleep")

    async def _start_warm(self) -> WorkerPipe:
        try:
            pipe, ready = await self._start()
            if class_digest(ready.description) != self._fingerprint:
                await pipe.close()
                raise ExecutionFailed("the hardware fingerprint of this machine has changed: restart the node")
        except CyxError as error:
            self.failure = str(error)
            raise
        self.failure = ""
        self._adopt(pipe, ready)
        return pipe

    def _adopt(self, pipe: WorkerPipe, ready: Ready) -> None:
        self._warm = pipe
        self._forks = ready.forks
        self._last_used_s = trio.current_time()
        self._nursery.start_soon(self._close_when_idle, pipe)

    async def _close_when_idle(self, pipe: WorkerPipe) -> None:
        """Stop the warm process once it has been unused for WARM_IDLE_MAX_S."""
        while self._warm is pipe:
            if self._holders or self._sessions:
                self._last_used_s = trio.current_time()
            idle_until_s = max(self._last_used_s, self._expected_until_s) + WARM_IDLE_MAX_S
            if trio.current_time() >= idle_until_s:
                worker = self._next
                self._warm = None
                self._next = None
                if worker is not None:
                    await worker.close()
                await pipe.close()
            else:
                await trio.sleep_until(idle_until_s)


async def fork(parent: WorkerPipe) -> WorkerPipe:
    """Fork a worker from a fork server and wait until it is ready. Raises ExecutionFailed if that fails."""
    worker = parent.fork()
    await first_frame(worker, within_s=WORKER_FORK_TIMEOUT_S)
    return worker


async def first_frame(pipe: WorkerPipe, *, within_s: float) -> Ready:
    """Wait for a new process's `Ready` message. Closes the pipe on a timeout or on any other message."""
    try:
        ready = await pipe.receive(silence_max_s=within_s)
        if not isinstance(ready, Ready):
            raise ExecutionFailed(f"the worker process sent an unexpected first message: {type(ready).__name__}")
    except BaseException:
        await pipe.close()
        raise
    return ready
