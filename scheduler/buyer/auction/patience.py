"""Decides how long an auction without a viable bid goes on.

It usually lasts a minute, but only seconds if nodes decline for reasons that waiting cannot change. A request that does
not wait ends as soon as all nodes that could take it are paused, busy for that minute or longer, or busy with a job
whose end is unknown. It waits up to half a minute for a briefly busy node before it takes one that ranks last.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

from ....protocol.limits.job import BUSY_AUCTION_S
from ....protocol.limits.trade import UNSOLD_AFTER_S
from ....protocol.messages.trade import BUSY_REASONS, NoBid, Reason
from ....protocol.units import NodeId
from .bids import BidBook
from .declines import QUEUEING_REASONS, TEMPORARY_REASONS, Declines, bid_timeout_s

PREFERRED_NODE_WAIT_S = UNSOLD_AFTER_S / 2


@dataclass
class JobPatience:
    """Waits for a bid as long as one may come. A job that `waits_for_busy_nodes` gives those much longer."""

    waits_for_busy_nodes: bool = False
    candidates: frozenset[NodeId] = frozenset()  # For a request that does not wait, the live nodes that could take it.

    def give_up_at_ms(self, bidders: BidBook, declines: Declines) -> int:
        """Return the time at which to stop announcing."""
        return bidders.opened_ms + int(1_000 * self._timeout_s(bidders, declines))

    def deferred_nodes(self, bidders: BidBook, declines: Declines, now_ms: int) -> frozenset[NodeId]:
        """Return the nodes that rank last, as long as a better candidate is busy and may bid soon."""
        last = bidders.sellers.last
        responses = (declines.latest[node] for node in (self.candidates - last) & declines.latest.keys())
        may_bid_soon = any(each.reason in BUSY_REASONS and _wait_s(each) < PREFERRED_NODE_WAIT_S for each in responses)
        return last if may_bid_soon and now_ms < bidders.opened_ms + 1_000 * PREFERRED_NODE_WAIT_S else frozenset()

    def _timeout_s(self, bidders: BidBook, declines: Declines) -> float:
        if self._is_hopeless(declines):
            return 0.0
        if self.waits_for_busy_nodes and any(each.reason in QUEUEING_REASONS for each in declines.latest.values()):
            return BUSY_AUCTION_S
        if bidders.may_become_viable:
            return UNSOLD_AFTER_S
        excluded_bidders = (bidders.sellers.but | bidders.sellers.failed) & bidders.bids.keys()
        responses = declines.latest | dict.fromkeys(excluded_bidders, NoBid(bidders.job, Reason.ORDER, ""))
        return bid_timeout_s(responses, declines.invited)

    def _is_hopeless(self, declines: Declines) -> bool:
        """Return whether all candidates have declined, and those that may bid later are busy for too long."""
        if not self.candidates <= declines.latest.keys():
            return False
        responses = (declines.latest[node] for node in self.candidates)
        waits = [decline for decline in responses if decline.reason in QUEUEING_REASONS | TEMPORARY_REASONS]
        return bool(waits) and all(map(_outlasts_auction, waits))


def _outlasts_auction(decline: NoBid) -> bool:
    return decline.reason is Reason.DRAINING or (decline.reason is Reason.BUSY and _wait_s(decline) >= UNSOLD_AFTER_S)


def _wait_s(decline: NoBid) -> float:
    return math.inf if decline.is_open_ended else decline.wait_s
