"""What an auction needs from its kind of network. `../network_kinds.py` has the three answers."""

from __future__ import annotations

from typing import Protocol

from ....protocol.contract.accounts import JurorRegistry
from ....protocol.messages.trade import Announce
from ....protocol.units import NodeId
from .bidding import Bidding
from .bids import WinnerRule
from .sellers import Sellers


class AuctionRules(Protocol):
    def queues(self, kind: str) -> bool:
        """Return whether bids for a place in a queue count."""

    def bidding(
        self, announce: Announce, sellers: Sellers, registry: JurorRegistry, awaited: frozenset[NodeId]
    ) -> Bidding:
        """Return the object that decides when an auction's bidding closes."""

    def winner_rule(self, announce: Announce) -> WinnerRule: ...

    def after_failures(self, sellers: Sellers, nodes: frozenset[NodeId]) -> tuple[Sellers, frozenset[NodeId]]:
        """Return an auction's sellers and the nodes that it ignores, given the nodes that have failed other jobs."""
