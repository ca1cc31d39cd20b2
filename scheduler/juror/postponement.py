"""Makes a verification wait while the juror's device is paused or full, instead of failing an honest claim."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TypeVar

import trio

from ...protocol.contract.accounts import Terms
from ...protocol.errors import DeviceBusy
from ...protocol.limits.deal import BUSY_DEVICE_RETRY_S, CAPABILITY_CHECK_S
from ..wire.supervision import plain_nursery
from .capacity import JudgingCapacity

T = TypeVar("T")


@dataclass(slots=True)
class Postponement:
    """Holds one verification back. `reason` says why it waits, and the time limit `timeout` stands still meanwhile."""

    capacity: JudgingCapacity
    terms: Terms
    timeout: trio.CancelScope = field(default_factory=trio.CancelScope)
    reason: str = ""

    async def wait_for_capacity(self) -> None:
        """Wait until the owner and other programs leave enough memory."""
        while obstacle := self.capacity.obstacle(self.terms):
            with self._postponed(obstacle), trio.move_on_after(CAPABILITY_CHECK_S):
                await self.capacity.changed.wait()

    async def run(self, compute: Callable[[], Awaitable[T]]) -> T:
        """Return the result of `compute`, which starts over after a pause or a lack of memory."""
        delay_s, max_delay_s = BUSY_DEVICE_RETRY_S
        while True:
            await self.wait_for_capacity()
            try:
                async with plain_nursery() as nursery:
                    nursery.start_soon(self._cancel_at_pause, nursery.cancel_scope, self.capacity.paused_gpus)
                    result = await compute()
                    nursery.cancel_scope.cancel()
                    return result
            except DeviceBusy as error:
                with self._postponed(str(error)), trio.move_on_after(max_delay_s):
                    await trio.sleep(delay_s)
                    while not self.capacity.has_free_memory(self.terms):  # noqa: ASYNC110 -- no event reports this
                        await trio.sleep(delay_s)
                delay_s = min(2 * delay_s, max_delay_s)

    async def _cancel_at_pause(self, scope: trio.CancelScope, paused_gpus: frozenset[str]) -> None:
        while self.capacity.paused_gpus <= paused_gpus:
            paused_gpus = self.capacity.paused_gpus
            await self.capacity.changed.wait()
        scope.cancel()

    @contextmanager
    def _postponed(self, reason: str) -> Iterator[None]:
        remaining_s = self.timeout.deadline - trio.current_time()
        self.timeout.deadline = math.inf
        self.reason = reason
        try:
            yield
        finally:
            self.reason = ""
            self.timeout.deadline = trio.current_time() + remaining_s
