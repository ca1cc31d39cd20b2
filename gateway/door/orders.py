"""Jobs that keys order. A budget has to cover the most that a job may cost, which its key owes until the job has ended;
a gateway that begins anew still charges what the last one has ordered."""

from __future__ import annotations

from dataclasses import dataclass

from ...client.requester.desk import Desk
from ...protocol.contract.money import FEES_LAID
from ...protocol.units import JobId, MicroCyx, format_cyx, parse_id
from ...scheduler.job.wish import Wish
from ...scheduler.wire.supervision import supervised
from ..refusals import Refused
from .budgets import Budgets
from .keys import Key


@dataclass(frozen=True, slots=True)
class Orders:
    """Of all keys."""

    desk: Desk
    budgets: Budgets

    async def place(self, key: Key, wish: Wish) -> str:
        """Order a job; returns its id once it is about to be announced. Raises Refused when it may cost too much."""
        wish = await self.desk.service.priced(wish)
        most = wish.budget + FEES_LAID * wish.fee
        async with self.budgets.buying(key, most):
            if most > (left := self.budgets.left(key)):
                costs, has = format_cyx(MicroCyx(most)), format_cyx(MicroCyx(int(left)))
                text = f"may cost {costs} CYX with fees, and {key.name} has {has} left"
                raise Refused(402, text, field="budget", fix="offer less for it, or use another key")
            name = await self.desk.submit(wish)
            self.budgets.owe(key, name, most)
        self.budgets.keys.give(key, name)
        self._follow(key, name)
        return name

    def resume(self) -> None:
        """Follow all that have not ended."""
        owing = dict[str, Key]()
        for key in self.budgets.whole, *self.budgets.keys.all():  # some jobs count for the whole gateway alone
            owing |= dict.fromkeys(self.budgets.owed(key), key)
        for name, key in owing.items():
            self._follow(key, name)

    def _follow(self, key: Key, name: str) -> None:
        self.desk.nursery.start_soon(supervised, JobId(parse_id(name, field="job_id")), self._charge, key, name)

    async def _charge(self, key: Key, name: str) -> None:
        result = await self.desk.result(name)
        self.budgets.settle(key, name, MicroCyx(result.cost_micro_cyx))
