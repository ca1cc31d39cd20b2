"""Tests matching a worker's responses to the node's requests."""

from __future__ import annotations

from typing import Any

import trio
from trio.testing import MockClock

from cyxnode.executor.sandbox.conversation import WorkerExchange
from cyxnode.executor.sandbox.wire import Alive, ShowPart
from cyxnode.protocol.tree import ShownState, single


class Slow:
    """A worker that needs ten seconds for each part, and shows the number of its leaf."""

    idle_since_s = 0.0

    def __init__(self) -> None:
        self._reports: list[tuple[float, object]] = []

    async def send(self, command: object) -> None:
        await trio.lowlevel.checkpoint()
        response = ShownState({}, single(b"%d" % command.leaf), ()) if isinstance(command, ShowPart) else Alive()
        begun_s = max([trio.current_time(), *(ready_s for ready_s, _ in self._reports)])
        self._reports.append((begun_s + 10, response))

    async def receive(self, *, silence_max_s: float) -> object:
        await trio.sleep_until(self._reports[0][0])
        return self._reports.pop(0)[1]


async def test_a_cancelled_requests_response_is_not_given_to_the_next(autojump_clock: MockClock) -> None:
    pipe: Any = Slow()
    exchange = WorkerExchange(pipe, Alive(), silence_max_s=60, time_max_s=60)
    assert (await exchange.ask(ShowPart(1, "w"), ShownState)).hashes == single(b"1")
    with trio.move_on_after(5) as patience:
        await exchange.ask(ShowPart(2, "w"), ShownState)
    assert patience.cancelled_caught
    assert (await exchange.ask(ShowPart(3, "w"), ShownState)).hashes == single(b"3")
