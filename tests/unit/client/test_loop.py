"""The network's thread, as code of every kind sees it."""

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


def test_ordinary_code_asyncio_and_trio_reach_the_same_loop() -> None:
    assert call(where) == asyncio.run(call_async(where)) == trio.run(call_async, where) == "cyxnode"


def test_ordinary_code_may_stand_inside_of_a_running_loop() -> None:
    async def cell() -> str:
        return call(where)  # as in a notebook

    assert asyncio.run(cell()) == trio.run(cell) == "cyxnode"


def test_our_errors_come_out_of_their_groups() -> None:
    with pytest.raises(LocalError):
        call(refuse)
    with pytest.raises(LocalError):
        asyncio.run(call_async(refuse))


def test_an_interruption_is_raised_when_the_call_has_ended() -> None:
    ended = []

    async def work() -> None:
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
        try:
            await trio.sleep_forever()
        finally:
            ended.append(True)

    with pytest.raises(KeyboardInterrupt):
        call(work)
    assert ended == [True]


def test_what_is_shared_closes_with_its_last_user(tmp_path: object) -> None:
    said: list[str] = []

    @asynccontextmanager
    async def opened() -> AsyncIterator[int]:
        said.append("opened")
        yield 5
        said.append("closed")

    async def use() -> None:
        one, two = await share("key", opened), await share("key", opened)
        assert one is two and one.value == 5
        await one.close()
        assert said == ["opened"]
        await two.close()
        assert said == ["opened", "closed"]
        again = await share("key", opened)
        await again.close()
        assert said == ["opened", "closed"] * 2

    call(use)


def test_what_fails_to_open_is_raised_and_what_breaks_is_told_at_the_end() -> None:
    @asynccontextmanager
    async def failing(*, late: bool) -> AsyncIterator[None]:
        if not late:
            raise LocalError("is not there", field="home")
        yield
        raise LocalError("is gone", field="home")

    async def early() -> None:
        await keep_open(failing(late=False))

    async def late() -> None:
        kept = await keep_open(failing(late=True))
        await kept.close()

    with pytest.raises(LocalError, match="is not there"):
        call(early)
    with pytest.raises(LocalError, match="is gone"):
        call(late)
