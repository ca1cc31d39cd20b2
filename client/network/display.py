"""Decides whether people see prices, and under which names they see nodes. JSON and receipts are not affected."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING

from ...common.text import plain_name
from ...protocol.errors import LocalError
from ...protocol.network_policy import NetworkPolicy
from ...protocol.units import base58, parse_id

if TYPE_CHECKING:
    from ...scheduler.buyer.terms import JobTerms

PRICES_VARIABLE = "CYXNODE_PRICES"
_SHORT_ID_CHARS = 8
_ID = re.compile(r"\b(?:\w{8}|\w{43,44})\b")


def are_prices_requested() -> bool:
    """Return whether the user has asked for prices. `cyxnode --prices` sets the variable."""
    return os.environ.get(PRICES_VARIABLE, "").lower() in ("1", "true", "yes", "on")


@dataclass(frozen=True, slots=True)
class Display:
    """How one network is shown to the user. The default is a market."""

    policy: NetworkPolicy = NetworkPolicy()  # noqa: RUF009 - frozen
    has_limit: bool = False  # Whether the user has stated an amount, and so cares about prices.

    @staticmethod
    def of_home(home: Path, program: str | None = None) -> Display:
        """Return the display of the network that a home has joined, without connecting to it."""
        from .admission import stored_members  # slow to import
        from .membership import joined_invite

        try:
            invite = joined_invite(home)
        except LocalError:  # The commands that need the invite report its damage.
            return Display()
        if invite is None or program not in (None, invite.program):
            return Display()
        return Display(NetworkPolicy(stored_members(home, parse_id(invite.program, field="program")), invite.faucet))

    def for_terms(self, terms: JobTerms) -> Display:
        return replace(self, has_limit=bool(terms.budget or terms.max_cost or terms.worth_micro_per_s))

    @property
    def shows_prices(self) -> bool:
        return self.always_shows_prices or self.has_limit or are_prices_requested()

    @property
    def always_shows_prices(self) -> bool:
        return self.policy.shows_prices

    def busy_text(self, minutes: float) -> str:
        """Say when a busy node is free. One that runs a script announces its time limit, and not its likely end."""
        return "see `cyxnode queue`" if self.policy.runs_scripts else f"in {minutes + 1:.0f} min"

    def with_names(self, text: str) -> str:
        """Replace the full and short ids of a group's nodes with the names of their owners."""
        if not self.policy.is_group:
            return text
        members = self.policy.members
        names = {base58(key): plain_name(name) for name in members.names() for key in members.keys_of(name)}
        names |= {node[:_SHORT_ID_CHARS]: name for node, name in names.items()}
        return _ID.sub(lambda match: names.get(match[0], match[0]), text)

    def names(self, nodes: Iterable[str]) -> str:
        """Return a list of nodes as text, in which each member appears once."""
        return ", ".join(dict.fromkeys(map(self.with_names, nodes)))


MARKET = Display()
