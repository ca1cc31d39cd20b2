"""Tests the allocation of session slots while other sessions stay open for hours."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, cast

import trio
from trio.testing import MockClock

from cyxnode.executor.limits import SESSION_IDLE_S
from cyxnode.executor.sandbox.places import ProcessLimiter


@dataclass(eq=False)
class Worker:
    """A stand-in for a worker's pipe."""

    idle_since_s: float
    killed: bool = False

    def kill(self) -> None:
        self.killed = True


@asynccontextmanager
async def started(worker: Worker) -> AsyncIterator[Any]:
    await trio.lowlevel.checkpoint()
    yield worker


async def test_an_idle_session_is_evicted_for_a_new_one(autojump_clock: MockClock) -> None:
    places = ProcessLimiter(2)
    busy = Worker(math.inf)
    idle = Worker(10.0)
    later = Worker(math.inf)
    async with places.hold(started(busy)), places.hold(started(idle)):
        async with places.hold(started(later)):
            assert 10 + SESSION_IDLE_S <= trio.current_time() < 20 + SESSION_IDLE_S
            assert (busy.killed, idle.killed) == (False, True)
        async with places.hold(started(Worker(math.inf))):
            with trio.move_on_after(10 * SESSION_IDLE_S) as patience:
                async with places.hold(started(Worker(math.inf))):
                    raise AssertionError("there was a third place")
            assert patience.cancelled_caught
    async with places.hold(started(cast(Any, busy))), places.hold(started(later)):
        assert not busy.killed
