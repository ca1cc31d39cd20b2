"""What keys may spend, in all and in a day, and what the whole gateway may in a day.

What is being bought counts as much as it may cost, until it is known what it does: so whoever asks for much at once
gets no more than who waits for each answer. Days are those of UTC.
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
    """Micro-CYX."""

    in_all: int
    today: int


@dataclass(frozen=True, slots=True)
class Budgets:
    """Of all keys. `per_day` is what they may spend together, and who needs none; 0 for whatever the wallet holds."""

    keys: Keys
    per_day: MicroCyx = MicroCyx(0)  # noqa: RUF009 - an int
    _held: Counter[str] = field(default_factory=Counter, compare=False)  # what answers on their way may cost, by key
    _waiting: trio.lowlevel.ParkingLot = field(default_factory=trio.lowlevel.ParkingLot, compare=False)

    @property
    def whole(self) -> Key:
        """The gateway, as if it had a key of its own: all that is bought counts for it as well."""
        return Key(name="this gateway", digest="all", per_day_micro_cyx=self.per_day)

    def _counting(self, key: Key) -> tuple[Key, ...]:
        """For whom it counts what a key buys."""
        return (key, self.whole) if self.keys.has(key) else (self.whole,)

    def spent(self, key: Key) -> Spent:
        """By all that it has asked. This is on disk: a restart renews no budget."""
        in_all, day, amount = self._read(f"{key.digest}.spent", _parse_spent, (0, 0, 0))
        return Spent(in_all, amount if day == _today() else 0)

    def left(self, key: Key) -> float:
        """Micro-CYX, if all its jobs cost as much as they may; infinite without a budget."""
        return min(map(self._left, self._counting(key)))

    def _left(self, one: Key) -> float:
        budgets = one.budget_micro_cyx, one.per_day_micro_cyx
        if not any(budgets):
            return math.inf
        owed = sum(self.owed(one).values())
        return min(most - spent - owed for most, spent in zip(budgets, self.spent(one), strict=True) if most)

    @asynccontextmanager
    async def buying(self, key: Key, most: int) -> AsyncIterator[None]:
        """While something is bought for a key, for `most` micro-CYX at most. Waits for what else is bought where both
        could be too much. Raises Refused when nothing is left; what begins within the budget is finished."""
        if key.digest and not self.keys.has(key):
            raise Refused(401, f"{key.name} was removed", field="api_key", fix="use another key")
        counting = self._counting(key)
        while (short := next((one for one in counting if not self._covers(one, most)), None)) is not None:
            if not self._held[short.digest]:
                raise self._refused(short)
            await self._waiting.park()
        self._held.update({one.digest: most for one in counting})
        try:
            yield
        finally:
            self._held.subtract({one.digest: most for one in counting})
            self._waiting.unpark_all()

    def _covers(self, one: Key, most: int) -> bool:
        held = self._held[one.digest]
        left = self._left(one)
        return left >= held + most or (left > 0 and not held)

    def _refused(self, one: Key) -> Refused:
        owed = sum(self.owed(one).values())
        if one.budget_micro_cyx and one.budget_micro_cyx <= self.spent(one).in_all + owed:
            budget = f"{format_cyx(MicroCyx(one.budget_micro_cyx))} CYX"
            fix = "use another key"
        else:
            budget = f"{format_cyx(MicroCyx(one.per_day_micro_cyx))} CYX a day"
            fix = "try again after midnight UTC"
            fix += ", or start it with a higher --daily-budget" if one == self.whole else ""
        fix = f"wait for its jobs, or {fix}" if owed else fix
        return Refused(402, f"{one.name} has nothing left of its {budget}", field="api_key", fix=fix)

    def owed(self, key: Key) -> dict[str, int]:
        """What jobs may cost whose end is not known yet, by their ids."""
        return self._read(f"{key.digest}.owed", _OWED.decode, {})

    def _read(self, name: str, parse: Callable[[bytes], T], absent: T) -> T:
        """Only a missing file means zero: an unreadable one would otherwise renew a budget."""
        path = self.keys.folder / name
        try:
            return parse(path.read_bytes())
        except FileNotFoundError:
            return absent
        except (OSError, ValueError) as error:
            fix = "restore it from a backup, or delete it to count from zero"
            raise DamagedRecord(f"the spending record {path}", error, fix=fix) from None

    def owe(self, key: Key, job: str, most: int) -> None:
        """A job is ordered. It counts as `most`, also after a restart, until it is settled."""
        for one in self._counting(key):
            self.keys.write(f"{one.digest}.owed", msgspec.json.encode(self.owed(one) | {job: most}))

    def settle(self, key: Key, job: str, cost: MicroCyx) -> None:
        """A job has ended. It is charged once, however often this is called."""
        for one in self._counting(key):
            owed = self.owed(one)
            if owed.pop(job, None) is not None:
                self._charge(one, cost)
                self.keys.write(f"{one.digest}.owed", msgspec.json.encode(owed))

    def spend(self, key: Key, amount: MicroCyx) -> None:
        """Count one more answer."""
        for one in self._counting(key):
            self._charge(one, amount)

    def _charge(self, one: Key, amount: MicroCyx) -> None:
        if amount:
            in_all, today = self.spent(one)
            self.keys.write(f"{one.digest}.spent", f"{in_all + amount} {_today()} {today + amount}".encode())


def _parse_spent(data: bytes) -> tuple[int, int, int]:
    words = data.split()
    if len(words) != 3 or not all(word.isdigit() for word in words):
        raise ValueError("expected three whole numbers: total, day, and the amount of that day")
    return int(words[0]), int(words[1]), int(words[2])


def _today() -> int:
    return int(time.time() // DAY_S)
