"""Names every rule that depends on the kind of network (docs/contracts.md, Groups and markets).

A network with a closed member list and a faucet is a group: its members know each other, and its money is free. Every
other network is a market, whose rules protect money from strangers.
"""

from __future__ import annotations

from dataclasses import dataclass

from .ports.members import PUBLIC, Members


@dataclass(frozen=True, slots=True)
class NetworkPolicy:
    """The rules of one network. Read a rule at each use, since a network can be closed while it runs."""

    members: Members = PUBLIC
    has_faucet: bool = False

    @property
    def is_group(self) -> bool:
        return self.members.is_closed and self.has_faucet

    @property
    def shows_prices(self) -> bool:
        """Whether people see prices without asking for them."""
        return not self.is_group
