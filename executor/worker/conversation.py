"""Commands to one worker and what comes back, for sessions of every kind: load once, then ask, in bounded time."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

import trio

from ...protocol.errors import CyxError, ExecutionFailed
from .pipes import WorkerPipe
from .wire import Alive, ResultChunk

T = TypeVar("T")


class WorkerExchange:
    """One session with one worker. `load` is sent before the first command; the first failure ends the session."""

    def __init__(self, pipe: WorkerPipe, load: object, *, silence_max_s: float, time_max_s: float) -> None:
        self._pipe = pipe
        self._load = load
        self._silence_max_s = silence_max_s
        self._time_max_s = time_max_s
        self._loaded = False
        self._turn = trio.Lock()
        self._owed: type | None = None
        """The answer that comes next. Whoever asked for it may have gone."""

    async def load(self) -> None:
        """What else the first command does."""
        if not self._loaded:
            await self._pipe.send(self._load)
            await self._pipe.receive(silence_max_s=self._silence_max_s)
            self._loaded = True

    async def tell(self, message: object) -> None:
        """Send something in the middle of a command."""
        await self._pipe.send(message)

    async def ask(
        self,
        command: object,
        answer: type[T],
        events: tuple[type, ...] = (),
        emit: Callable[[Any], Awaitable[None]] | None = None,
    ) -> T:
        """The answer to a command; reports of the types `events` on the way go to `emit` if there is one.
        Who asks meanwhile waits.

        Raises what the worker reports as its failure, and ExecutionFailed when it is gone, silent or too slow.
        """
        async with self._turn:
            self._pipe.idle_since_s = math.inf
            try:
                return await self._ask(command, answer, events, emit)
            finally:
                self._pipe.idle_since_s = trio.current_time()

    async def _ask(
        self, command: object, answer: type[T], events: tuple[type, ...], emit: Callable[[Any], Awaitable[None]] | None
    ) -> T:
        with trio.move_on_after(self._time_max_s):
            await self.load()
            if self._owed is not None:
                await self._hear(self._owed, (ResultChunk,), None)
            self._owed = answer
            await self._pipe.send(command)
            return await self._hear(answer, events, emit)
        raise ExecutionFailed(f"timeout: the worker process took longer than {self._time_max_s:g} s")

    async def _hear(
        self, answer: type[T], events: tuple[type, ...], emit: Callable[[Any], Awaitable[None]] | None
    ) -> T:
        while True:
            try:
                report = await self._pipe.receive(silence_max_s=self._silence_max_s)
            except CyxError as error:
                self._owed = None
                if isinstance(error, ExecutionFailed):
                    await self._pipe.end()  # its successor needs the memory
                raise
            if isinstance(report, answer):
                self._owed = None
                return report
            if isinstance(report, events):
                if emit is not None:
                    await emit(report)
            elif not isinstance(report, Alive):
                raise ExecutionFailed(f"the worker process sent an unexpected {type(report).__name__} message")
