"""Shares a juror's few places for computing among its verifications, so that waiting for a worker blocks nobody."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from ...protocol.errors import CyxError
from ...protocol.limits.deal import WAITING_WITH_PLACE_S
from ..wire.supervision import plain_nursery

T = TypeVar("T")


class ComputingTurns:
    """Runs one verification in one of the `places`, for `paid_s` of computing in all.

    Time spent in `download` is not counted. If it lasts while another verification needs the place, the computation is
    dropped, the download continues, and the computation starts over with what has arrived.
    """

    def __init__(self, places: trio.CapacityLimiter, paid_s: float) -> None:
        self._places = places
        self._left_s = paid_s
        self._turn = trio.CancelScope()
        self._waited_s = 0.0
        self._downloads: trio.Nursery | None = None
        self._pending: trio.Event | None = None

    async def run(self, compute: Callable[[], Awaitable[T]]) -> T | None:
        """None when the paid time is over."""
        found: T | None = None
        async with plain_nursery() as self._downloads:
            while True:
                self._pending = None
                self._waited_s = 0.0
                async with self._places:
                    with trio.move_on_after(max(0.0, self._left_s)) as self._turn:
                        found = await compute()
                if found is not None or self._pending is None:
                    break
                await self._pending.wait()
            self._downloads.cancel_scope.cancel()
        return found

    async def download(self, fetch: Callable[[], Awaitable[T]]) -> T:
        """For the computation to call. `fetch` must keep what it gets, since it may be called again."""
        assert self._downloads is not None
        turn = self._turn
        arrived = trio.Event()
        outcome = list[T]()
        errors = list[CyxError]()

        async def in_background() -> None:
            try:
                outcome.append(await fetch())
            except CyxError as error:
                errors.append(error)
            arrived.set()

        await trio.lowlevel.checkpoint_if_cancelled()
        self._left_s = turn.deadline - trio.current_time()
        turn.deadline = math.inf
        self._pending = arrived
        self._downloads.start_soon(in_background)
        while not arrived.is_set():
            if self._waited_s >= WAITING_WITH_PLACE_S and self._places.statistics().tasks_waiting:
                turn.cancel()
            began_s = trio.current_time()
            with trio.move_on_after(WAITING_WITH_PLACE_S):
                await arrived.wait()
            self._waited_s += trio.current_time() - began_s
        turn.deadline = trio.current_time() + self._left_s
        self._pending = None
        if errors:
            raise errors[0]
        return outcome[0]
