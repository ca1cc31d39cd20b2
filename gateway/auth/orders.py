"""Jobs that keys order. A budget has to cover the most that a job may cost, which its key owes until the job has ended;
a gateway that begins anew still charges what the last one has ordered."""

from __future__ import annotations

import math
from dataclasses import dataclass

import trio

from ...client.requester.session import JobSession
from ...protocol.errors import DamagedRecord
from ...protocol.limits.job import ACCOUNTS_AGAIN_S, DEFAULT_BUDGET_PRICES
from ...protocol.units import JobId, MicroCyx, format_cyx, parse_id
from ...scheduler.buyer.request import JobRequest
from ...scheduler.wire.supervision import supervised
from ..refusals import Refused
from .budgets import Budgets
from .keys import Key

FAILOVER_SHARE = 4  # a job takes room for replacing workers from this part of what its key has left, at most


@dataclass(frozen=True, slots=True)
class Orders:
    """Of all keys."""

    session: JobSession
    budgets: Budgets

    async def place(self, key: Key, request: JobRequest) -> str:
        """Order a job; returns its id once it is about to be announced. Raises Refused when it may cost too much."""
        quote = await self.session.service.priced(request)
        max_cost = request.terms.max_cost
        most = quote.cost_limit
        left = self.budgets.left(key)
        if left < math.inf:  # the key's budget becomes the job's max_cost, so that no later contract exceeds it
            roomy = max_cost or max(most, min(DEFAULT_BUDGET_PRICES * most, int(left) // FAILOVER_SHARE))
            max_cost = max(most, min(roomy, int(left)))
        most = max_cost or most
        async with self.budgets.buying(key, most):
            if most > (left := self.budgets.left(key)):
                costs = format_cyx(MicroCyx(most))
                has = format_cyx(MicroCyx(int(left)))
                text = f"may cost {costs} CYX with fees, and {key.name} has {has} left"
                raise Refused(402, text, field="budget", fix="give it a lower budget or max_cost, or use another key")
            name = await self.session.submit(quote.with_terms(max_cost=max_cost))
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
        self.session.nursery.start_soon(supervised, JobId(parse_id(name, field="job_id")), self._charge, key, name)

    async def _charge(self, key: Key, name: str) -> None:
        """Once all of its contracts have ended. A cost that cannot be known counts as the most that it can be."""
        await self.session.ended(name)
        while (money := self.session.book.find(name).account.money).locked_micro_cyx:  # noqa: ASYNC110
            await trio.sleep(ACCOUNTS_AGAIN_S)
        if money.at_most_micro_cyx is None:
            raise DamagedRecord(f"the cost of job {name}", "it is not known", fix="restore the journal from a backup")
        self.budgets.settle(key, name, MicroCyx(money.at_most_micro_cyx))
