"""Runs all networking in one background trio thread, independent of any event loop of the caller.

The thread starts on first use and never keeps the process alive. Its open contexts are closed at a normal exit. A
CyxError is unwrapped from exception groups before it reaches the caller.
"""

from __future__ import annotations

import atexit
import logging
import os
import sys
from collections.abc import Awaitable, Callable, Hashable
from concurrent.futures import Future, TimeoutError
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event, Lock, Thread
from typing import Any, Generic, TypeVar

import anyio
import structlog
import trio
from anyio.from_thread import BlockingPortal

from ..protocol.errors import CyxError, first_error

T = TypeVar("T")
CLOSE_TIMEOUT_S = 30.0  # for closing all contexts at exit


@dataclass(frozen=True, slots=True)
class Loop:
    """The background event loop. Other threads enter it through `token` and `portal`; the rest is loop-only."""

    token: trio.lowlevel.TrioToken
    portal: BlockingPortal
    nursery: trio.Nursery
    contexts: list[OpenContext[Any]] = field(default_factory=list)  # oldest first
    shared: dict[Hashable, OpenContext[Any]] = field(default_factory=dict)
    open_lock: trio.Lock = field(default_factory=trio.Lock)

    async def close(self) -> None:
        """Close all open contexts, newest first."""
        for context in reversed(tuple(self.contexts)):
            context.users = 1
            await context.close()


_loop: Loop | None = None
_start_lock = Lock()


def call(function: Callable[..., Awaitable[T]], *arguments: Any) -> T:
    """Await `function(*arguments)` in the network's loop. Ctrl-C cancels it, and is raised when it has ended."""
    loop = _ensure_loop()
    future = Future[T]()
    scope = trio.CancelScope()
    has_started = Event()
    has_ended = Event()

    async def work() -> None:
        try:
            with scope:
                future.set_result(await function(*arguments))
        except Exception as error:
            future.set_exception(error)
        finally:
            has_ended.set()

    def begin() -> None:
        has_started.set()
        loop.nursery.start_soon(work)

    def stop() -> None:
        scope.cancel()
        if not has_started.is_set():  # the interruption came before the call
            has_ended.set()

    try:
        loop.token.run_sync_soon(begin)
        return future.result()
    except KeyboardInterrupt:
        loop.token.run_sync_soon(stop)
        has_ended.wait()
        raise
    except Exception as error:
        raise _unwrap_error(error) from None


async def call_async(function: Callable[..., Awaitable[T]], *arguments: Any) -> T:
    """Await `function(*arguments)` in the network's loop, from a coroutine under asyncio or trio."""
    try:
        return await _ensure_loop().portal.call_async(function, *arguments)
    except Exception as error:
        raise _unwrap_error(error) from None


def _unwrap_error(error: Exception) -> BaseException:
    cause = first_error(error)
    return cause if isinstance(cause, CyxError) else error


@dataclass(slots=True)
class OpenContext(Generic[T]):
    """A reference-counted async context that outlives the call that opened it. Use it only in the network's loop."""

    value: T
    users: int = 1
    closing: trio.Event = field(default_factory=trio.Event)
    ended: trio.Event = field(default_factory=trio.Event)
    failure: Exception | None = None

    async def close(self) -> None:
        """Drop one reference. The last user waits for the context to exit, and gets any exception that it raised."""
        self.users -= 1
        if self.users > 0:
            return
        self.closing.set()
        await self.ended.wait()
        if self.failure is not None:
            raise self.failure


async def keep_open(context: AbstractAsyncContextManager[T]) -> OpenContext[T]:
    """Enter `context`, which stays open until it is closed or the program ends."""
    assert _loop is not None
    open_context: OpenContext[T] = await _loop.nursery.start(_hold, _loop, context)
    return open_context


async def share(key: Hashable, factory: Callable[[], AbstractAsyncContextManager[T]]) -> OpenContext[T]:
    """Return the open context that is registered under `key`, or open one by calling `factory`."""
    assert _loop is not None
    shared = _loop.shared
    async with _loop.open_lock:
        open_context = shared.get(key)
        if open_context is not None and open_context.users > 0 and not open_context.ended.is_set():
            open_context.users += 1
            return open_context
        if open_context is not None:
            await open_context.ended.wait()
        shared[key] = await keep_open(factory())
        return shared[key]


async def close_shared(home: Path) -> None:
    """Close all shared contexts whose key is a path inside `home`, even if they still have users."""
    assert _loop is not None
    for key, open_context in list(_loop.shared.items()):
        if isinstance(key, Path) and key.is_relative_to(home):
            open_context.users = 1
            with suppress(CyxError):
                await open_context.close()


async def _hold(loop: Loop, context: AbstractAsyncContextManager[T], *, task_status: Any) -> None:
    open_context: OpenContext[T] | None = None
    try:
        async with context as value:
            open_context = OpenContext(value)
            loop.contexts.append(open_context)
            task_status.started(open_context)
            await open_context.closing.wait()
    except Exception as error:
        if open_context is None:
            raise
        open_context.failure = error
    finally:
        if open_context is not None:
            loop.contexts.remove(open_context)
            open_context.ended.set()


def _ensure_loop() -> Loop:
    global _loop
    with _start_lock:
        if _loop is None:
            _silence_logs()
            loop_future: Future[Loop] = Future()
            Thread(
                target=anyio.run, args=(_serve, loop_future), kwargs={"backend": "trio"}, name="cyxnode", daemon=True
            ).start()
            _loop = loop_future.result()
            atexit.register(_close_at_exit, _loop)
        return _loop


async def _serve(loop_future: Future[Loop]) -> None:
    async with trio.open_nursery() as nursery, BlockingPortal() as portal:
        loop_future.set_result(Loop(trio.lowlevel.current_trio_token(), portal, nursery))
        await portal.sleep_until_stopped()


def _close_at_exit(loop: Loop) -> None:
    """Close all contexts at exit. Any remaining child processes stop by themselves once this process is gone."""
    with suppress(TimeoutError, CyxError):
        loop.portal.start_task_soon(loop.close).result(CLOSE_TIMEOUT_S)


def _reset_after_fork() -> None:
    """Reset the loop in a forked child, which does not inherit the thread and starts its own on demand."""
    global _loop
    _loop = None


def _silence_logs() -> None:
    """Silence the logs, which are meant for operators, unless the application has configured structlog itself."""
    if not structlog.is_configured():
        structlog.configure(
            wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL),
            logger_factory=structlog.PrintLoggerFactory(sys.stderr),
        )
    logging.getLogger("libp2p").setLevel(logging.CRITICAL)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
