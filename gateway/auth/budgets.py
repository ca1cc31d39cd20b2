"""Spending limits: a total and a daily budget for each API key, and a daily budget for the whole gateway.

A request in progress counts with its maximum cost until its real cost is known, so concurrent requests cannot spend
more than sequential ones. Days begin at midnight UTC.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Annotated, NamedTuple, TypeVar

import msgspec
import trio

from ...protocol.errors import DamagedRecord
from ...protocol.units import MicroCyx, format_cyx
from ..refusals import Refused
from .keys import Key, Keys

DAY_S = 86_400
T = TypeVar("T")
_OWED = msgspec.json.Decoder(dict[str, Annotated[int, msgspec.Meta(ge=0)]])


class Spent(NamedTuple):
    """A key's spending in micro-CYX, in total and on the current day."""

    total: int
    today: int


@dataclass(frozen=True, slots=True)
class Budgets:
    """Tracks and limits the spending of all API keys.

    `per_day` limits all requests together, including those without a key. If it is 0, only the wallet limits them.
    """

    keys: Keys
    per_day: MicroCyx = MicroCyx(0)  # noqa: RUF009 - an int
    # The maximum cost of the requests in progress, by key digest.
    _reserved: Counter[str] = field(default_factory=Counter, compare=False)
    _waiting: trio.lowlevel.ParkingLot = field(default_factory=trio.lowlevel.ParkingLot, compare=False)

    @property
    def gateway_account(self) -> Key:
        """A pseudo-key for the gateway itself, to which every purchase is also charged."""
        return Key(name="this gateway", digest="all", per_day_micro_cyx=self.per_day)

    def _accounts_for(self, key: Key) -> tuple[Key, ...]:
        """Return the accounts that a purchase with `key` is charged to."""
        return (key, self.gateway_account) if self.keys.has(key) else (self.gateway_account,)

    def spent(self, key: Key) -> Spent:
        """Return what `key` has spent. The amounts are stored on disk, so a restart does not renew a budget."""
        total, day, amount = self._read(f"{key.digest}.spent", _parse_spent, (0, 0, 0))
        return Spent(total, amount if day == _today() else 0)

    def remaining(self, key: Key) -> float:
        """Return the budget in micro-CYX that remains if each open job costs its maximum; infinity without a budget."""
        return min(map(self._account_remaining, self._accounts_for(key)))

    def _account_remaining(self, account: Key) -> float:
        budgets = account.budget_micro_cyx, account.per_day_micro_cyx
        if not any(budgets):
            return math.inf
        owed = sum(self.owed(account).values())
        return min(limit - spent - owed for limit, spent in zip(budgets, self.spent(account), strict=True) if limit)

    @asynccontextmanager
    async def reserve(self, key: Key, max_cost: int) -> AsyncIterator[None]:
        """Reserve `max_cost` micro-CYX of the key's budget while the context is open.

        If this purchase and those in progress could together exceed the budget, wait for them. Raises Refused when the
        budget is used up. A purchase that starts within the budget is allowed to finish.
        """
        if key.digest and not self.keys.has(key):
            raise Refused(401, f"{key.name} was removed", field="api_key", fix="use another key")
        accounts = self._accounts_for(key)
        while (
            exhausted := next((account for account in accounts if not self._covers(account, max_cost)), None)
        ) is not None:
            if not self._reserved[exhausted.digest]:
                raise self._exhausted_error(exhausted)
            await self._waiting.park()
        self._reserved.update({account.digest: max_cost for account in accounts})
        try:
            yield
        finally:
            self._reserved.subtract({account.digest: max_cost for account in accounts})
            self._waiting.unpark_all()

    def _covers(self, account: Key, max_cost: int) -> bool:
        reserved = self._reserved[account.digest]
        remaining = self._account_remaining(account)
        return remaining >= reserved + max_cost or (remaining > 0 and not reserved)

    def _exhausted_error(self, account: Key) -> Refused:
        owed = sum(self.owed(account).values())
        if account.budget_micro_cyx and account.budget_micro_cyx <= self.spent(account).total + owed:
            budget = f"{format_cyx(MicroCyx(account.budget_micro_cyx))} CYX"
            fix = "use another key"
        else:
            budget = f"{format_cyx(MicroCyx(account.per_day_micro_cyx))} CYX a day"
            fix = "try again after midnight UTC"
            fix += ", or start it with a higher --daily-budget" if account == self.gateway_account else ""
        fix = f"wait for its jobs, or {fix}" if owed else fix
        return Refused(402, f"{account.name} has nothing left of its {budget}", field="api_key", fix=fix)

    def owed(self, key: Key) -> dict[str, int]:
        """Return the maximum cost of each of the key's unsettled jobs, by job id."""
        return self._read(f"{key.digest}.owed", _OWED.decode, {})

    def _read(self, name: str, parse: Callable[[bytes], T], default: T) -> T:
        """Parse a spending record.

        Only a missing file yields `default`, because a damaged one must not renew a budget.
        """
        path = self.keys.folder / name
        try:
            return parse(path.read_bytes())
        except FileNotFoundError:
            return default
        except (OSError, ValueError) as error:
            fix = "restore it from a backup, or delete it to count from zero"
            raise DamagedRecord(f"the spending record {path}", error, fix=fix) from None

    def owe(self, key: Key, job: str, max_cost: int) -> None:
        """Count a new job with its maximum cost until it is settled, even across a restart."""
        for account in self._accounts_for(key):
            self.keys.write(f"{account.digest}.owed", msgspec.json.encode(self.owed(account) | {job: max_cost}))

    def settle(self, key: Key, job: str, cost: MicroCyx) -> None:
        """Charge a finished job its real cost. Repeated calls charge it only once."""
        for account in self._accounts_for(key):
            owed = self.owed(account)
            if owed.pop(job, None) is not None:
                self._charge(account, cost, is_counter=False)  # It must be on disk before the debt is removed.
                self.keys.write(f"{account.digest}.owed", msgspec.json.encode(owed))

    def spend(self, key: Key, amount: MicroCyx) -> None:
        """Charge the cost of a response to `key` and to the gateway."""
        for account in self._accounts_for(key):
            self._charge(account, amount, is_counter=True)

    def _charge(self, account: Key, amount: MicroCyx, *, is_counter: bool) -> None:
        if amount:
            total, today = self.spent(account)
            record = f"{total + amount} {_today()} {today + amount}".encode()
            self.keys.write(f"{account.digest}.spent", record, is_counter=is_counter)


def _parse_spent(data: bytes) -> tuple[int, int, int]:
    words = data.split()
    if len(words) != 3 or not all(word.isdigit() for word in words):
        raise ValueError("expected three whole numbers: total, day, and the amount of that day")
    return int(words[0]), int(words[1]), int(words[2])


def _today() -> int:
    return int(time.time() // DAY_S)
