"""Keeps the responses of all of a router's contracts within one total.

A worker is paid only what its buyer signs for. So each request reserves the price of its longest possible response
before it is sent, and the contracts themselves may together be larger than the budget.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field

import trio

from ....protocol.errors import LocalError
from ....protocol.units import format_cyx


@dataclass(slots=True)
class Budget:
    """Amounts in micro-CYX. A `limit` of 0 means none."""

    limit: int = 0
    spent: int = 0
    _reserved: int = 0
    _settled: trio.Event = field(default_factory=trio.Event)

    @property
    def left(self) -> float:
        return self.limit - self.spent if self.limit else math.inf

    async def reserve(self, most: int, least: int) -> int:
        """Reserve and return `most`, or what is left once no other request runs. Raises LocalError below `least`."""
        while self._reserved and most > self.left - self._reserved:
            await self._settled.wait()
        if least > self.left:
            raise self.exhausted()
        amount = int(min(most, self.left))
        self._reserved += amount
        return amount

    def settle(self, reserved: int, cost: int) -> None:
        """Replace a reservation by what was signed for."""
        self._reserved -= reserved
        self.spent += cost
        self._settled.set()
        self._settled = trio.Event()

    def exhausted(self) -> LocalError:
        message = "does not cover the next response"
        message += f", after {format_cyx(self.spent)} CYX were spent" if self.spent and self.limit else ""
        return LocalError(message, field="budget", fix="give a higher budget, or a lower limit on the output tokens")
