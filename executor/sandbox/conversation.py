"""The request and reply protocol between a node and one worker process, with timeouts."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import trio

from ...protocol.errors import CyxError, DiskFull, ExecutionFailed
from .pipes import WorkerPipe
from .wire import Alive, ResultChunk

T = TypeVar("T")


class WorkerExchange:
    """One session with one worker. `load` is sent before the first command; the first failure ends the session."""

    def __init__(
        self,
        pipe: WorkerPipe,
        load: object,
        *,
        silence_max_s: float,
        time_max_s: float,
        diagnose: Callable[[ExecutionFailed], ExecutionFailed] = lambda error: error,
    ) -> None:
        """Wrap a pipe. `diagnose` chooses the error to raise for a failure, once the worker's memory is free."""
        self._diagnose = diagnose
        self._pipe = pipe
        self._load_command = load
        self._silence_max_s = silence_max_s
        self._time_max_s = time_max_s
        self._loaded = False
        self._lock = trio.Lock()
        self._pending_reply: type | None = None
        """The type of the outstanding reply. If its caller was cancelled, the next request must drain it first."""

    def allow_slow_steps(self) -> None:
        """Give one step the time that a whole command has otherwise, and a command any time."""
        self._silence_max_s = self._time_max_s
        self._time_max_s = math.inf

    async def load(self) -> None:
        """Send the load command unless it was already sent. The first `ask` does this automatically."""
        if not self._loaded:
            await self._pipe.send(self._load_command)
            await self._pipe.receive(silence_max_s=self._silence_max_s)
            self._loaded = True

    async def tell(self, message: object) -> None:
        """Send a message while a command is running, without waiting for a reply."""
        await self._pipe.send(message)

    async def ask(
        self,
        command: object,
        reply_type: type[T],
        events: tuple[type, ...] = (),
        emit: Callable[[Any], Awaitable[None]] | None = None,
    ) -> T:
        """Send a command and return its reply. Concurrent calls are serialized.

        Intermediate messages of the types in `events` are passed to `emit`, if given. Raises the error that the worker
        reports, or ExecutionFailed if it exits or times out.
        """
        async with self._lock:
            self._pipe.idle_since_s = math.inf
            try:
                return await self._ask(command, reply_type, events, emit)
            except ExecutionFailed as error:
                raise self._diagnose(error) from None
            finally:
                self._pipe.idle_since_s = trio.current_time()

    async def _ask(
        self,
        command: object,
        reply_type: type[T],
        events: tuple[type, ...],
        emit: Callable[[Any], Awaitable[None]] | None,
    ) -> T:
        with trio.move_on_after(self._time_max_s):
            await self.load()
            if self._pending_reply is not None:
                await self._receive_reply(self._pending_reply, (ResultChunk,), None)
            self._pending_reply = reply_type
            await self._pipe.send(command)
            return await self._receive_reply(reply_type, events, emit)
        raise ExecutionFailed(f"timeout: the worker process took longer than {self._time_max_s:g} s")

    async def _receive_reply(
        self, reply_type: type[T], events: tuple[type, ...], emit: Callable[[Any], Awaitable[None]] | None
    ) -> T:
        while True:
            try:
                report = await self._pipe.receive(silence_max_s=self._silence_max_s)
            except CyxError as error:
                self._pending_reply = None
                if isinstance(error, ExecutionFailed | DiskFull):
                    await self._pipe.end()  # its successor needs the memory
                raise
            if isinstance(report, reply_type):
                self._pending_reply = None
                return report
            if isinstance(report, events):
                if emit is not None:
                    await emit(report)
            elif not isinstance(report, Alive):
                raise ExecutionFailed(f"the worker process sent an unexpected {type(report).__name__} message")
