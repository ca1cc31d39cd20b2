"""The process that is warm, with torch loaded: when it starts, whom it serves, when it goes.

Starting it costs about 2 s of CPU, and it holds some 150 MB, so it goes when nobody has needed it for WARM_IDLE_MAX_S.
As a rule it is a parent, and forks a worker for each session: one that stands behind its walls already waits for the
next, since a winner is awaited while it tries an order. Where it says that it cannot, it is the worker itself, for one
session, and a node that wants one at hand starts the next.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress

import structlog
import trio

from ...protocol.errors import CyxError, ExecutionFailed
from ..device.class_digest import class_digest
from ..limits import GPU_RETRY_S, WARM_IDLE_MAX_S, WORKER_FORK_MAX_S
from .pipes import WorkerPipe
from .wire import Ready

log = structlog.get_logger()


class Pool:
    """Gives workers, one for each session."""

    def __init__(
        self,
        nursery: trio.Nursery,
        start: Callable[[], Awaitable[tuple[WorkerPipe, Ready]]],
        first: WorkerPipe,
        ready: Ready,
        *,
        holders: int,
    ) -> None:
        """`first` is warm already, and every later one must be of its class."""
        self._nursery = nursery
        self._start = start
        self._holders = holders
        self._class = class_digest(ready.description)
        self._warm: WorkerPipe | None = None
        self._next: WorkerPipe | None = None
        """Forked already."""
        self._forks = False
        self._starting = trio.Lock()
        self._preparing = trio.Lock()
        self._retired: list[WorkerPipe] = []
        self._sessions = 0
        self.failure = ""
        """Why no process could be started at the last try. While somebody holds the pool, it is tried again."""
        self._keep(first, ready)

    def prepare(self) -> None:
        """Have a worker at hand soon, and for a while. Never waits."""
        self._used_s = trio.current_time()
        if not self._preparing.locked():
            self._nursery.start_soon(self._prepare)

    async def hold(self) -> None:
        """Have a warm process until `release`, however idle. Raises ExecutionFailed when none can be started."""
        self._holders += 1
        try:
            await self._warm_up()
        except BaseException:
            self.release()
            raise

    def release(self) -> None:
        """The opposite of `hold`."""
        self._holders -= 1
        self._used_s = trio.current_time()

    @asynccontextmanager
    async def worker(self) -> AsyncIterator[WorkerPipe]:
        """A worker that nobody has used before, and nobody will afterwards: a hostile task may have left something."""
        self._sessions += 1
        try:
            async with await self._take() as pipe:
                yield pipe
        finally:
            self._sessions -= 1
            self._used_s = trio.current_time()
            while self._retired and not self._sessions:
                await self._retired.pop().close()
            if self._holders and trio.current_effective_deadline() > float("-inf"):
                self.prepare()

    async def close(self) -> None:
        """End what is warm, once no task of the nursery uses it any more; sessions end their own."""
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
                # its end is the end of all its workers
                self._retired.append(warm)
            return await fork(await self._warm_up())

    async def _prepare(self) -> None:
        async with self._preparing:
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
        """The warm process. One task starts it, others wait."""
        async with self._starting:
            if self._warm is not None and self._warm.alive:
                return self._warm
            if self._warm is not None:
                await self._warm.close()
            try:
                pipe, ready = await self._start()
                if class_digest(ready.description) != self._class:
                    await pipe.close()
                    raise ExecutionFailed("the hardware fingerprint of this machine has changed: restart the node")
            except CyxError as error:
                self.failure = str(error)
                raise
            self.failure = ""
            self._keep(pipe, ready)
            return pipe

    def _keep(self, pipe: WorkerPipe, ready: Ready) -> None:
        self._warm = pipe
        self._forks, self._used_s = ready.forks, trio.current_time()
        self._nursery.start_soon(self._let_cool, pipe)

    async def _let_cool(self, pipe: WorkerPipe) -> None:
        """End a warm process that nobody has needed for WARM_IDLE_MAX_S."""
        while self._warm is pipe:
            if self._holders or self._sessions:
                self._used_s = trio.current_time()
            if trio.current_time() >= self._used_s + WARM_IDLE_MAX_S:
                self._warm, worker, self._next = None, self._next, None
                if worker is not None:
                    await worker.close()
                await pipe.close()
            else:
                await trio.sleep_until(self._used_s + WARM_IDLE_MAX_S)


async def fork(parent: WorkerPipe) -> WorkerPipe:
    """A new worker of a warm parent. Raises ExecutionFailed when it gives none."""
    worker = parent.fork()
    await first_frame(worker, within_s=WORKER_FORK_MAX_S)
    return worker


async def first_frame(pipe: WorkerPipe, *, within_s: float) -> Ready:
    """What a process says of itself when it has begun. Closes the pipe when it says anything else, or nothing."""
    try:
        ready = await pipe.receive(silence_max_s=within_s)
        if not isinstance(ready, Ready):
            raise ExecutionFailed(f"the worker process sent an unexpected first message: {type(ready).__name__}")
    except BaseException:
        await pipe.close()
        raise
    return ready
