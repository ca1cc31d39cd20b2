"""Shares a juror's compute capacity among verifications, so that one slow download does not block the others."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from ...protocol.errors import CyxError
from ...protocol.limits.deal import VERIFICATION_YIELD_S
from ..wire.supervision import plain_nursery

T = TypeVar("T")


class ComputingTurns:
    """Runs one verification under a shared capacity limiter, for at most `paid_s` of compute time.

    Time spent in `download` is not counted. If a download is slow while another verification is waiting, the
    computation is cancelled to free its slot. It restarts when the download has finished.
    """

    def __init__(self, limiter: trio.CapacityLimiter, paid_s: float) -> None:
        self._limiter = limiter
        self._paid_s = paid_s
        self._remaining_s = paid_s
        self.has_turn = False
        self._turn = trio.CancelScope()
        self._waited_s = 0.0
        self._downloads: trio.Nursery | None = None
        self._pending: trio.Event | None = None

    @property
    def is_computing(self) -> bool:
        return self.has_turn and self._pending is None

    async def run(self, compute: Callable[[], Awaitable[T]]) -> T | None:
        """Run `compute` and return its result, or None if the paid time runs out."""
        result: T | None = None
        self._remaining_s = self._paid_s
        async with plain_nursery() as self._downloads:
            while True:
                self._pending = None
                self._waited_s = 0.0
                async with self._limiter:
                    with trio.move_on_after(max(0.0, self._remaining_s)) as self._turn:
                        self.has_turn = True
                        try:
                            result = await compute()
                        finally:
                            self.has_turn = False
                if result is not None or self._pending is None:
                    break
                await self._pending.wait()
            self._downloads.cancel_scope.cancel()
        return result

    async def download(self, fetch: Callable[[], Awaitable[T]]) -> T:
        """Run `fetch` from inside the computation, with the time limit suspended.

        `fetch` must cache its result, because a restarted computation calls it again.
        """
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
        self._remaining_s = turn.deadline - trio.current_time()
        turn.deadline = math.inf
        self._pending = arrived
        self._downloads.start_soon(in_background)
        while not arrived.is_set():
            if self._waited_s >= VERIFICATION_YIELD_S and self._limiter.statistics().tasks_waiting:
                turn.cancel()
            began_s = trio.current_time()
            with trio.move_on_after(VERIFICATION_YIELD_S):
                await arrived.wait()
            self._waited_s += trio.current_time() - began_s
        turn.deadline = trio.current_time() + self._remaining_s
        self._pending = None
        if errors:
            raise errors[0]
        return outcome[0]
