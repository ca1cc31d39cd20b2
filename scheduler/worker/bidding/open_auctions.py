"""What a node has heard of a pool's open auctions, and for which of them a counterbid is worth sending.

An announce invites about 16 random nodes, since a large pool would drown in everybody's bids. The cheapest node is
seldom among them. But bids are gossiped, so each other node can see whether it would win, and bids only then. The nodes
take turns (`ranking.counterbid_delay_ms`), so that most have already heard a bid that they cannot beat.

A node's bids on several jobs count for only one of them, because it can take only one. In this example, A leads job 1,
so job 2 is led by B. A node that costs 4 counterbids on job 2, and one that costs 6 stays silent.

    job 1:  A 2, C 7
    job 2:  A 2, B 5

A node counterbids only while it has more free slots than auctions that it leads. A burst of jobs thus spreads over the
cheapest nodes, instead of all choosing the same one. A node whose last slot is taken withdraws its other bids.

Any of this may be false, and three rules keep a false message from silencing a node:

- A bid counts only if its key is registered, which takes a stake, and it passes the buyer's checks that need no chain.
- When the buyer reopens the bidding (`buyer/auction/reopening.py`), a node that beats the stated cost always bids.
- A node that has stayed silent in vain stops believing what silenced it (`distrust.py`).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache

from ....protocol.bounded_dict import BoundedDict
from ....protocol.envelope.envelope import Signed
from ....protocol.evidence.bid_limits import is_acceptable
from ....protocol.evidence.ranking import cost
from ....protocol.limits import trade as limits
from ....protocol.messages.trade import Announce, Bid
from ....protocol.units import JobId, NodeId

COSTS_CACHED_MAX = 512
IsCredible = Callable[[bytes, NodeId], bool]
"""Returns whether a node's bids in a pool are a reason to stay silent."""


@lru_cache(maxsize=COSTS_CACHED_MAX)
def _counted_cost(announce: Announce, bid: Bid) -> int | None:
    """Return a bid's effective cost if it is acceptable. All nodes of a simulation ask this about the same bids."""
    return cost(announce, bid) if is_acceptable(announce, bid) else None


@dataclass(slots=True)
class OpenAuction:
    """One auction as a bystander hears it. Times are on the node's monotonic clock."""

    announce: Signed[Announce]
    heard_at_ms: int  # The time of the buyer's latest announce or award.
    opened_at_ms: int | None = None  # The time of the first response, from which the turns count.
    bids: dict[NodeId, Bid] = field(default_factory=dict)
    winner: NodeId | None = None
    cost_to_beat: int | None = None  # Set if the buyer has reopened the bidding.
    withdrawn_costs: dict[NodeId, int] = field(default_factory=dict)
    was_held_back: bool = False  # Whether we would have bid, but for the other auctions that we led.
    is_buyer_dialled: bool = False
    _costs: dict[NodeId, int | None] = field(default_factory=dict)

    def cost_of(self, node: NodeId) -> int | None:
        """Return the effective cost of a node's bid, or None if the buyer would not count it."""
        if node not in self._costs:
            self._costs[node] = _counted_cost(self.announce.message, self.bids[node])
        return self._costs[node]

    def heard_costs(self) -> dict[NodeId, int]:
        """Return the lowest effective cost that each node has bid, whether or not it has withdrawn that bid."""
        costs = dict(self.withdrawn_costs)
        for node in self.bids:
            if (amount := self.cost_of(node)) is not None:
                costs[node] = min(amount, costs.get(node, amount))
        return costs

    def remove_bid(self, node: NodeId) -> None:
        amount = self.cost_of(node) if node in self.bids else None
        if amount is not None and len(self.withdrawn_costs) < limits.BIDS_HEARD_MAX:
            self.withdrawn_costs[node] = min(amount, self.withdrawn_costs.get(node, amount))
        self.bids.pop(node, None)
        self._costs.pop(node, None)


@dataclass(frozen=True, slots=True)
class Leader:
    """The bidder that will probably get a job."""

    cost: int
    node: NodeId


@dataclass(slots=True)
class OpenAuctions:
    """The auctions whose buyers have been heard within AUCTION_HEARD_S."""

    by_job: BoundedDict[JobId, OpenAuction] = field(default_factory=lambda: BoundedDict(limits.AUCTIONS_HEARD_MAX))
    _latest: BoundedDict[JobId, tuple[int, int]] = field(default_factory=lambda: BoundedDict(limits.JOBS_HEARD_MAX))
    """The repetition and time of each job's latest announce. A winner can stall for longer than we follow its job."""

    def on_announce(self, job: JobId, announce: Signed[Announce], now_ms: int) -> None:
        """Record an announce. A repetition means that the buyer has no valid bid, whatever we have heard."""
        message = announce.message
        previous = self._latest.get(job)
        if previous is not None and (message.repetition, message.sent_at_ms) <= previous:
            return
        self._latest[job] = message.repetition, message.sent_at_ms
        if message.cost_to_beat is None:
            self.by_job[job] = OpenAuction(announce, now_ms, opened_at_ms=None if previous is None else now_ms)
            return
        auction = self.by_job.setdefault(job, OpenAuction(announce, now_ms))
        auction.heard_at_ms = auction.opened_at_ms = now_ms
        auction.winner = None
        auction.cost_to_beat = message.cost_to_beat

    def on_bid(self, node: NodeId, bid: Bid, now_ms: int) -> None:
        if (auction := self._responded_to(JobId(bid.job), now_ms)) and len(auction.bids) < limits.BIDS_HEARD_MAX:
            auction.bids.setdefault(node, bid)

    def on_decline(self, node: NodeId, job: JobId, now_ms: int) -> bool:
        """Record a NoBid, and return whether it is the winner's, which opens the bidding again."""
        if (auction := self._responded_to(job, now_ms)) is None:
            return False
        auction.remove_bid(node)
        if auction.winner != node:
            return False
        auction.winner = None
        auction.heard_at_ms = now_ms
        return True

    def on_award(self, buyer: NodeId, job: JobId, worker: NodeId, now_ms: int) -> None:
        if (auction := self.by_job.get(job)) is not None and auction.announce.sender == buyer:
            auction.winner = worker
            auction.heard_at_ms = now_ms

    def _responded_to(self, job: JobId, now_ms: int) -> OpenAuction | None:
        auction = self.by_job.get(job)
        if auction is not None and auction.opened_at_ms is None:
            auction.opened_at_ms = now_ms
        return auction

    def forget_ended(self, now_ms: int) -> dict[JobId, OpenAuction]:
        """Remove and return the auctions whose buyers have been silent for AUCTION_HEARD_S."""
        heard_since_ms = now_ms - 1_000 * limits.AUCTION_HEARD_S
        ended = {job: auction for job, auction in self.by_job.items() if auction.heard_at_ms < heard_since_ms}
        for job in ended:
            del self.by_job[job]
        return ended

    def leaders(
        self, me: NodeId, free_slots: int, is_credible: IsCredible = lambda pool, node: True
    ) -> dict[JobId, Leader | None]:
        """Return the leader of each auction that has no winner. Every node goes through the jobs in the same order.

        Other nodes are assumed to have one slot. Where they have more, that only causes a few more counterbids.
        """
        room = {auction.winner: 0 for auction in self.by_job.values() if auction.winner is not None} | {me: free_slots}
        leaders = dict[JobId, Leader | None]()
        for job, auction in sorted(self.by_job.items()):
            if auction.winner is None:
                pool = auction.announce.message.pool
                nodes = (node for node in auction.bids if node == me or is_credible(pool, node))
                costs = ((auction.cost_of(node), node) for node in nodes if room.get(node, 1) > 0)
                best = min(((amount, node) for amount, node in costs if amount is not None), default=None)
                leaders[job] = None if best is None else Leader(*best)
                if best is not None:
                    room[best[1]] = room.get(best[1], 1) - 1
        return leaders
