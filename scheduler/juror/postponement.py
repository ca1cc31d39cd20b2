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
    _cpu_fallback: bool = True

    @property
    def obstacle(self) -> str:
        """Why the owner or other programs prevent the verification, or an empty string."""
        return self.capacity.obstacle(self.terms, cpu_fallback=self._cpu_fallback)

    async def wait_for_capacity(self) -> None:
        """Wait until the owner and other programs leave enough memory."""
        while obstacle := self.obstacle:
            with self._postponed(obstacle), trio.move_on_after(CAPABILITY_CHECK_S):
                await self.capacity.changed.wait()

    async def run(self, compute: Callable[[], Awaitable[T | None]]) -> T | None:
        """Return the result of `compute`, which starts over after a pause or a lack of memory.

        `compute` returns None if its paid time runs out. If the CPU stood in for the GPU, the GPU gets another try.
        """
        delay_s, max_delay_s = BUSY_DEVICE_RETRY_S
        while True:
            await self.wait_for_capacity()
            is_fallback = bool(self.capacity.obstacle(self.terms, cpu_fallback=False))
            try:
                async with plain_nursery() as nursery:
                    nursery.start_soon(self._cancel_at_pause, nursery.cancel_scope, self.capacity.paused_gpus)
                    result = await compute()
                    nursery.cancel_scope.cancel()
                    if result is not None or not is_fallback:
                        return result
                    self._cpu_fallback = False
            except DeviceBusy as error:
                self._cpu_fallback &= not is_fallback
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
