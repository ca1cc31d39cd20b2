"""Limits the faucet grants and juror registrations of a private network's members, and records them in a journal.

Keys cost nothing, so a limit per key alone stops nobody. The limits that matter are per home and per day.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterator, Set
from typing import Literal

import msgspec

from ...protocol import stored
from ...protocol.errors import Refusal
from ...protocol.limits.shared import MICRO
from ...protocol.ports.machine import Journal
from ...protocol.units import NodeId

Currency = Literal["CYX", "SOL"]
LAMPORTS_PER_MICRO_CYX = 4  # SOL is limited in proportion: 2 SOL go with 500 CYX
GRANT_COUNTED_MIN = 50 * MICRO
"""The minimum that a grant counts toward the home and daily limits, since each costs a record and account rent."""
HOME_DAY_SHARE = 10  # without a lifetime limit per home, each gets a tenth of the network's daily limit
HOME_DAY_MIN = 1_000 * MICRO  # enough for one provider and one buyer
HOME_DAY_GRANTS_MAX = 200
DAY_LAMPORTS_MAX = 200 * 10**9  # applies without a lifetime limit per home, since SOL buys space on disk
_FORMER_DEFAULTS = {"faucet_per_key": 500 * MICRO, "faucet_per_home": 1_000 * MICRO, "faucet_per_day": 5_000 * MICRO}
_DAY_S = 86_400
_GRANTS = b"grant/"
_JURORS = b"juror/"


class MemberLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The operator's limits for members, with amounts in micro-CYX.

    The limits per key and per home are lifetime totals. By default there are none, so the faucet refills every day.
    The limits per home are stored under the names that they had when they counted IP addresses.
    """

    faucet: bool = True
    faucet_per_key: int | None = None
    faucet_per_home: int | None = msgspec.field(default=None, name="faucet_per_address")
    faucet_per_day: int = 10_000_000 * MICRO  # for the whole network, by UTC day; a GPU earns about 35,000 CYX a day
    jurors_per_home: int = msgspec.field(default=2, name="jurors_per_address")
    migrated: bool = False

    def migrate(self) -> MemberLimits:
        """Replace the defaults that releases before 0.4.0 stored, unless the operator has changed any of them.

        Those defaults do not pay for half an hour of GPU time.
        """
        has_former = all(getattr(self, name) == value for name, value in _FORMER_DEFAULTS.items())
        if has_former and not self.migrated:
            return MemberLimits(faucet=self.faucet, jurors_per_home=self.jurors_per_home, migrated=True)
        return msgspec.structs.replace(self, migrated=True)

    def home_per_day(self, currency: Currency) -> int | None:
        """Return one home's daily limit in micro-CYX or lamports, or None if it has a lifetime limit instead."""
        if self.faucet_per_home is not None:
            return None
        return max(HOME_DAY_MIN * _scale(currency), self.per_day(currency) // HOME_DAY_SHARE)

    def per_day(self, currency: Currency) -> int:
        """Return the whole network's daily limit in micro-CYX or lamports."""
        limit = self.faucet_per_day * _scale(currency)
        return min(limit, DAY_LAMPORTS_MAX) if currency == "SOL" and self.faucet_per_home is None else limit

    def __str__(self) -> str:
        limits = {
            "key": self.faucet_per_key,
            "home": self.faucet_per_home,
            "home and day": self.home_per_day("CYX"),
            "day": self.faucet_per_day,
        }
        return ", ".join(f"{limit / MICRO:,.10g} CYX per {name}" for name, limit in limits.items() if limit is not None)


class _Grant(msgspec.Struct, frozen=True):
    currency: Currency
    amount: int
    key: bytes
    home: str = msgspec.field(name="address")
    day: int


class FaucetQuota:
    """Counts grants. `home` is empty for the operator, who has no limit per home."""

    def __init__(self, journal: Journal, limits: MemberLimits) -> None:
        self._journal = journal
        self._limits = limits
        self._used = Counter[tuple[Currency, object]]()
        for _, record in journal.items(_GRANTS):
            self._count(stored.decode(record, _Grant, "a faucet grant"))

    def take(self, currency: Currency, amount: int, key: bytes, home: str, now_unix_s: int) -> None:
        """Record a grant on disk before it is paid, or raise Refusal."""
        grant = _Grant(currency, amount, key, home, now_unix_s // _DAY_S)
        if not self._limits.faucet:
            raise Refusal("this network has no faucet")
        for counter, charge, limit, scope in self._charges(grant):
            usage = self._used[currency, counter]
            if usage + charge > limit:
                unit = 10**9 if currency == "SOL" else MICRO
                remainder = max(0, limit - usage) / unit
                limit_text = f"{limit / unit:,.10g} {currency} {scope}"
                raise Refusal(f"the faucet gives at most {limit_text}, of which {remainder:,.10g} are left")
        self._journal.put(_GRANTS + os.urandom(16), stored.encode(grant))
        self._count(grant)

    def _count(self, grant: _Grant) -> None:
        for counter, charge, _, _ in self._charges(grant):
            self._used[grant.currency, counter] += charge

    def _charges(self, grant: _Grant) -> Iterator[tuple[object, int, int, str]]:
        """Yield (counter, amount to add, limit, description) for each limit that applies to a grant."""
        limits = self._limits
        scale = _scale(grant.currency)
        daily = limits.home_per_day(grant.currency)
        charge = max(grant.amount, GRANT_COUNTED_MIN * scale, (daily or 0) // HOME_DAY_GRANTS_MAX)
        if limits.faucet_per_key is not None:
            yield grant.key, grant.amount, limits.faucet_per_key * scale, "per key"
        if grant.home and limits.faucet_per_home is not None:
            yield grant.home, charge, limits.faucet_per_home * scale, "per home"
        if grant.home and daily is not None:
            yield (grant.home, grant.day), charge, daily, "per home and day"
        yield grant.day, charge, limits.per_day(grant.currency), "per day"


def _scale(currency: Currency) -> int:
    return LAMPORTS_PER_MICRO_CYX if currency == "SOL" else 1


class JurorQuota:
    """Limits the jurors that one home may have in a pool. The faucet alone cannot: what one node needs would pay for
    five registrations if it were spread over five keys."""

    def __init__(self, journal: Journal, per_home: int) -> None:
        self._journal = journal
        self._per_home = per_home
        self._homes_of: dict[bytes, set[str]] = {}
        for name, _ in journal.items(_JURORS):
            entry = name.removeprefix(_JURORS)
            self._homes_of.setdefault(entry[:32], set()).add(entry[32:].decode())

    def check(self, before: Set[NodeId], after: Set[NodeId], home: str) -> None:
        """Raise Refusal if a transaction from `home` may not change a pool's jurors from `before` to `after`."""
        new_jurors = after - before
        existing_count = sum(home in self._homes_of.get(key, ()) for key in after & before)
        if home and new_jurors and existing_count + len(new_jurors) > self._per_home:
            raise Refusal(
                f"this network allows {self._per_home} jurors per home in each pool; "
                "its operator can raise that with `cyxnode network run --jurors-per-home N`"
            )

    def record(self, new_jurors: Set[NodeId], home: str) -> None:
        """Count the `new_jurors` jurors of a pool against `home` from now on."""
        for key in new_jurors:
            if home and home not in self._homes_of.setdefault(key, set()):
                self._journal.put(_JURORS + key + home.encode(), b"1")
                self._homes_of[key].add(home)
