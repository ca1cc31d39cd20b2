"""What a node stops believing after it has stayed silent, and has heard the job go to a higher bid than its own.

The rule looks only at that result, so it covers any way of lying: a key that bids low and pretends to win another job,
or a fake buyer whose auctions make the node believe that it is about to be taken. It applies only to a node that had a
free slot all along, which is rare on an honest market. A wrong judgement can cause extra bids, but never silence.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from ....protocol.bounded_dict import BoundedDict
from ....protocol.evidence.ranking import undercuts
from ....protocol.limits.trade import DISTRUST_S, DISTRUSTED_MAX
from ....protocol.units import NodeId
from .open_auctions import OpenAuction


@dataclass(slots=True)
class Distrust:
    """The keys whose bids silence this node no longer, and whether its own leads still do."""

    _keys_until_ms: BoundedDict[NodeId, int] = field(default_factory=lambda: BoundedDict(DISTRUSTED_MAX))
    _leads_until_ms: int = 0

    def believes(self, node: NodeId, now_ms: int) -> bool:
        return now_ms >= self._keys_until_ms.get(node, 0)

    def believes_own_leads(self, now_ms: int) -> bool:
        """Return whether leading an auction holds a slot. This ignores who the buyer is, since buyers need no stake."""
        return now_ms >= self._leads_until_ms

    def on_missed_auction(self, auction: OpenAuction, own_cost: int, now_ms: int) -> None:
        """Learn from an auction that has ended without our bid, while we had a free slot."""
        winning_cost = auction.cost_of(auction.winner) if auction.winner in auction.bids else None
        if winning_cost is None or not undercuts(own_cost, winning_cost):
            return
        until_ms = now_ms + int(1_000 * DISTRUST_S)
        for node, amount in auction.heard_costs().items():
            if not undercuts(own_cost, amount):
                self._keys_until_ms[node] = until_ms
        if auction.was_held_back:
            self._leads_until_ms = until_ms
