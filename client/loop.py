"""The thread that speaks with the network: one trio loop for the whole process, whatever loop the program itself runs.

It begins with the first call. What is kept open in it is closed when the program ends in order, and nothing in it keeps
a program from ending. Errors of ours leave it as themselves, not in groups.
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
CLOSED_WITHIN_S = 30.0  # at the end of the program


@dataclass(frozen=True, slots=True)
class Loop:
    """The running loop: `token` and `portal` lead into it from other threads, `nursery` and `kept` are its own."""

    token: trio.lowlevel.TrioToken
    portal: BlockingPortal
    nursery: trio.Nursery
    kept: list[OpenContext[Any]] = field(default_factory=list)  # what is open in it, oldest first
    shared: dict[Hashable, OpenContext[Any]] = field(default_factory=dict)
    opening: trio.Lock = field(default_factory=trio.Lock)

    async def close(self) -> None:
        """Close what is open, newest first."""
        for one in reversed(tuple(self.kept)):
            one.users = 1
            await one.close()


_loop: Loop | None = None
_beginning = Lock()


def call(function: Callable[..., Awaitable[T]], *arguments: Any) -> T:
    """Await `function(*arguments)` in the network's loop. Ctrl-C cancels it, and is raised when it has ended."""
    loop = _begun()
    future = Future[T]()
    scope = trio.CancelScope()
    begun = Event()
    ended = Event()

    async def work() -> None:
        try:
            with scope:
                future.set_result(await function(*arguments))
        except Exception as error:
            future.set_exception(error)
        finally:
            ended.set()

    def begin() -> None:
        begun.set()
        loop.nursery.start_soon(work)

    def stop() -> None:
        scope.cancel()
        if not begun.is_set():  # the interruption came before the call
            ended.set()

    try:
        loop.token.run_sync_soon(begin)
        return future.result()
    except KeyboardInterrupt:
        loop.token.run_sync_soon(stop)
        ended.wait()
        raise
    except Exception as error:
        raise _plain(error) from None


async def call_async(function: Callable[..., Awaitable[T]], *arguments: Any) -> T:
    """The same from a coroutine of the program, whose loop may be asyncio's or trio's."""
    try:
        return await _begun().portal.call_async(function, *arguments)
    except Exception as error:
        raise _plain(error) from None


def _plain(error: Exception) -> BaseException:
    cause = first_error(error)
    return cause if isinstance(cause, CyxError) else error


@dataclass(slots=True)
class OpenContext(Generic[T]):
    """An async context that stays open beyond the call that opened it. Only for functions in the network's loop."""

    value: T
    users: int = 1
    closing: trio.Event = field(default_factory=trio.Event)
    ended: trio.Event = field(default_factory=trio.Event)
    failure: Exception | None = None

    async def close(self) -> None:
        """Leave the context with its last user, and wait until that is done. Raises what broke it."""
        self.users -= 1
        if self.users > 0:
            return
        self.closing.set()
        await self.ended.wait()
        if self.failure is not None:
            raise self.failure


async def keep(context: AbstractAsyncContextManager[T]) -> OpenContext[T]:
    """Enter `context`, which stays open until it is closed or the program ends."""
    assert _loop is not None
    kept: OpenContext[T] = await _loop.nursery.start(_hold, _loop, context)
    return kept


async def share(key: Hashable, opened: Callable[[], AbstractAsyncContextManager[T]]) -> OpenContext[T]:
    """The same for a context that all who name `key` have in common."""
    assert _loop is not None
    shared = _loop.shared
    async with _loop.opening:
        kept = shared.get(key)
        if kept is not None and kept.users > 0 and not kept.ended.is_set():
            kept.users += 1
            return kept
        if kept is not None:
            await kept.ended.wait()
        shared[key] = await keep(opened())
        return shared[key]


async def close_shared(home: Path) -> None:
    """Close all whose key is a path inside of `home`, whoever uses them."""
    assert _loop is not None
    for key, kept in list(_loop.shared.items()):
        if isinstance(key, Path) and key.is_relative_to(home):
            kept.users = 1
            with suppress(CyxError):
                await kept.close()


async def _hold(loop: Loop, context: AbstractAsyncContextManager[T], *, task_status: Any) -> None:
    kept: OpenContext[T] | None = None
    try:
        async with context as value:
            kept = OpenContext(value)
            loop.kept.append(kept)
            task_status.started(kept)
            await kept.closing.wait()
    except Exception as error:
        if kept is None:
            raise
        kept.failure = error
    finally:
        if kept is not None:
            loop.kept.remove(kept)
            kept.ended.set()


def _begun() -> Loop:
    global _loop
    with _beginning:
        if _loop is None:
            _quieten()
            begun: Future[Loop] = Future()
            Thread(
                target=anyio.run, args=(_serve, begun), kwargs={"backend": "trio"}, name="cyxnode", daemon=True
            ).start()
            _loop = begun.result()
            atexit.register(_end, _loop)
        return _loop


async def _serve(begun: Future[Loop]) -> None:
    async with trio.open_nursery() as nursery, BlockingPortal() as portal:
        begun.set_result(Loop(trio.lowlevel.current_trio_token(), portal, nursery))
        await portal.sleep_until_stopped()


def _end(loop: Loop) -> None:
    """Processes that are left end by themselves when this one is gone."""
    with suppress(TimeoutError, CyxError):
        loop.portal.start_task_soon(loop.close).result(CLOSED_WITHIN_S)


def _forget() -> None:
    """A forked child has no thread of the network, and begins one of its own if it needs to."""
    global _loop
    _loop = None


def _quieten() -> None:
    """Our events are for operators; programs that want them configure structlog themselves."""
    if not structlog.is_configured():
        structlog.configure(
            wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL),
            logger_factory=structlog.PrintLoggerFactory(sys.stderr),
        )
    logging.getLogger("libp2p").setLevel(logging.CRITICAL)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_forget)
