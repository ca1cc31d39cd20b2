"""Tests calls into the background event loop from synchronous, asyncio and trio code."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from cyxnode.client.loop import call, call_async, keep_open, share
from cyxnode.protocol.errors import LocalError


async def where() -> str:
    await trio.lowlevel.checkpoint()
    return threading.current_thread().name


async def refuse() -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_refusing)


async def _refusing() -> None:
    raise LocalError("is wrong", field="order")


def test_sync_asyncio_and_trio_callers_reach_the_same_loop() -> None:
    assert call(where) == asyncio.run(call_async(where)) == trio.run(call_async, where) == "cyxnode"


def test_a_sync_call_works_inside_a_running_event_loop() -> None:
    async def cell() -> str:
        return call(where)  # as in a notebook

    assert asyncio.run(cell()) == trio.run(cell) == "cyxnode"


def test_our_errors_are_unwrapped_from_exception_groups() -> None:
    with pytest.raises(LocalError):
        call(refuse)
    with pytest.raises(LocalError):
        asyncio.run(call_async(refuse))


def test_an_interruption_is_raised_when_the_call_has_ended() -> None:
    completions = []

    async def work() -> None:
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
        try:
            await trio.sleep_forever()
        finally:
            completions.append(True)

    with pytest.raises(KeyboardInterrupt):
        call(work)
    assert completions == [True]


def test_a_shared_resource_closes_with_its_last_user(tmp_path: object) -> None:
    events: list[str] = []

    @asynccontextmanager
    async def opened() -> AsyncIterator[int]:
        events.append("opened")
        yield 5
        events.append("closed")

    async def use() -> None:
        one = await share("key", opened)
        two = await share("key", opened)
        assert one is two and one.value == 5
        await one.close()
        assert events == ["opened"]
        await two.close()
        assert events == ["opened", "closed"]
        again = await share("key", opened)
        await again.close()
        assert events == ["opened", "closed"] * 2

    call(use)


def test_errors_of_a_shared_resource_are_raised_on_open_or_on_close() -> None:
    @asynccontextmanager
    async def failing(*, late: bool) -> AsyncIterator[None]:
        if not late:
            raise LocalError("is not there", field="home")
        yield
        raise LocalError("is gone", field="home")

    async def early() -> None:
        await keep_open(failing(late=False))

    async def late() -> None:
        resource = await keep_open(failing(late=True))
        await resource.close()

    with pytest.raises(LocalError, match="is not there"):
        call(early)
    with pytest.raises(LocalError, match="is gone"):
        call(late)
