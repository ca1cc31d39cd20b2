"""Lets the jobs of one identity be auctioned one after another, also across processes.

Each bid then counts the earlier jobs, so a sweep spreads over the providers, and is queued in its order. Deposits do
not race either.

The runs of a sweep also stand in a line, which the first of them leaves only when its auction has a winner. On a market
without a free node, one run is therefore announced every second, and not thirty, which the nodes would not all answer.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager, asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import trio

from ...protocol.limits.job import SALE_TURN_POLL_S, SALE_TURN_S, SALE_TURN_WAIT_S
from ...protocol.limits.trade import ANNOUNCE_INTERVAL_S
from ...protocol.ports.programs import Programs
from ..wire.supervision import plain_nursery


@dataclass(slots=True)
class SaleTurns:
    """A lock that expires after SALE_TURN_S, so that a long upload or an unwanted job does not block the others."""

    _turns_over: list[trio.Event] = field(default_factory=list)  # One for each job that has or awaits its turn.
    _line: trio.Lock = field(default_factory=trio.Lock)

    @asynccontextmanager
    async def place_in_line(
        self, wait_scope: AbstractContextManager[None], has_winner: Callable[[], bool]
    ) -> AsyncIterator[None]:
        """Enter the context when no earlier run of this process seeks a winner, or when `wait_scope` is cancelled."""

        async def hold(task_status: Any) -> None:
            async with self._line:
                task_status.started()
                while not has_winner():  # noqa: ASYNC110 -- the auction does not exist yet
                    await trio.sleep(ANNOUNCE_INTERVAL_S)

        async with plain_nursery() as nursery:
            with wait_scope:
                await nursery.start(hold)
            yield
            nursery.cancel_scope.cancel()

    @asynccontextmanager
    async def turn(self, programs: Programs, wait_scope: AbstractContextManager[None]) -> AsyncIterator[None]:
        """Enter the context when the earlier jobs have had their turns, or when `wait_scope` is cancelled."""
        earlier_turns = [event for event in self._turns_over if not event.is_set()]
        turn_over = trio.Event()
        self._turns_over = [*earlier_turns, turn_over]
        try:
            async with plain_nursery() as nursery:
                with wait_scope:
                    for earlier_turn_over in earlier_turns:
                        await earlier_turn_over.wait()
                    await nursery.start(_hold, programs, turn_over)
                yield
                nursery.cancel_scope.cancel()
        finally:
            turn_over.set()


async def _hold(programs: Programs, turn_over: trio.Event, task_status: Any) -> None:
    try:
        with trio.move_on_after(SALE_TURN_WAIT_S):  # The process that has the turn may be suspended.
            while not programs.begin_sale():  # noqa: ASYNC110 -- a lock file has no event
                await trio.sleep(SALE_TURN_POLL_S)
        task_status.started()
        await trio.sleep(SALE_TURN_S)
    finally:
        programs.end_sale()
        turn_over.set()
