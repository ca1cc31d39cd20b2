"""Decides when a buyer reopens the bidding, because a bid that came to nothing may have silenced cheaper nodes.

In a large pool, a node stays silent if it has heard a better bid than its own. Only the buyer learns that this bid is
worthless: the chain contradicts it, its key is ignored, or its node withdraws, declines or never starts.

    A bids 1 and B bids 9. C would bid 5, but has heard A.
    A's bid falls. Before the buyer awards B, it announces again with 9 as the cost to beat.
    C bids 5, whatever it has heard, and wins.

In a burst of jobs, honest nodes withdraw all the time, because another buyer was faster. Waiting for each would slow
every sale, so a node that was heard to win another job causes no reopening. Such an award may be fake. The silenced
nodes then stop believing that key, as `worker/bidding/distrust.py` explains.

A dishonest buyer can state any cost, and so draw one bid from every provider, as repeated announces do too. A provider
cannot check that cost against the bids that it knows, since liars can make it miss or forget them.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from ....protocol.envelope.envelope import Signed
from ....protocol.evidence.bid_limits import is_acceptable
from ....protocol.evidence.ranking import cost, undercuts
from ....protocol.limits.trade import REOPENINGS_MAX
from ....protocol.messages.trade import Announce, Bid
from ....protocol.units import NodeId


@dataclass(slots=True)
class Reopenings:
    """The bids that other nodes may have believed, and the reopenings of one auction so far."""

    registered_nodes: frozenset[NodeId]  # Nodes believe only these.
    costs_to_beat: list[int] = field(default_factory=list)  # One for each reopening.
    _lowest_costs: dict[NodeId, int] = field(default_factory=dict)
    _taken_nodes: set[NodeId] = field(default_factory=set)

    def on_bid(self, announce: Announce, bid: Signed[Bid]) -> None:
        """Record a bid, also one that the buyer drops, since others may have heard it first."""
        if bid.sender in self.registered_nodes and is_acceptable(announce, bid.message):
            bid_cost = cost(announce, bid.message)
            self._lowest_costs[bid.sender] = min(bid_cost, self._lowest_costs.get(bid.sender, bid_cost))

    def on_other_award(self, worker: NodeId) -> None:
        """Record that a node has won another job."""
        if worker in self.registered_nodes:
            self._taken_nodes.add(worker)

    def is_needed(self, next_cost: int) -> bool:
        """Return whether a silent node may be cheaper than this effective cost, and a reopening is left."""
        heard_costs = (amount for node, amount in self._lowest_costs.items() if node not in self._taken_nodes)
        silent_from = max([min(heard_costs, default=next_cost), *self.costs_to_beat])  # All cheaper nodes have bid.
        return len(self.costs_to_beat) < REOPENINGS_MAX and undercuts(silent_from, next_cost)
