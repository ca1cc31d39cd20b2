"""Decides how long an auction without a viable bid goes on, for a job and for a chat.

A job usually waits a minute, but only seconds if nodes decline for reasons that waiting cannot change. A person waits
for a chat, so it ends as soon as all nodes of its model are busy for long. Rather than fail, it also turns to a node
that the buyer ignores.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from ....protocol.limits.job import BUSY_AUCTION_S
from ....protocol.limits.trade import UNSOLD_AFTER_S
from ....protocol.messages.trade import NoBid, Reason
from ....protocol.units import NodeId
from .bids import BidBook
from .busy import is_long_wait
from .declines import QUEUEING_REASONS, TEMPORARY_REASONS, Declines, bid_timeout_s

UNANSWERED_ANNOUNCES = 5  # before a conversation turns to an ignored node
_PASSING_REASONS = QUEUEING_REASONS | TEMPORARY_REASONS


@dataclass
class JobPatience:
    """Waits for a bid as long as one may come. A job that `waits_for_busy_nodes` gives those much longer."""

    waits_for_busy_nodes: bool = False

    def give_up_at_ms(self, bidders: BidBook, declines: Declines) -> int:
        """Return the time at which to stop announcing."""
        return bidders.opened_ms + int(1_000 * self._timeout_s(bidders, declines))

    def _timeout_s(self, bidders: BidBook, declines: Declines) -> float:
        if self.waits_for_busy_nodes and any(each.reason in QUEUEING_REASONS for each in declines.latest.values()):
            return BUSY_AUCTION_S
        if bidders.may_become_viable:
            return UNSOLD_AFTER_S
        excluded_bidders = (bidders.sellers.but | bidders.sellers.failed) & bidders.bids.keys()
        responses = declines.latest | dict.fromkeys(excluded_bidders, NoBid(bidders.job, Reason.ORDER, ""))
        return bid_timeout_s(responses, declines.invited)

    def long_waits(self, declines: Declines) -> tuple[NoBid, ...]:
        """Return the declines that make the wait not worth it, if they do."""
        return ()

    def readmit(self, bidders: BidBook, declines: Declines, announced: int, *, has_candidates: bool) -> None:
        """Let ignored nodes back into the auction, if it needs them."""


@dataclass(kw_only=True)
class ChatPatience(JobPatience):
    """Waits for one of the `model_nodes`. A standby is bought in reserve, so it never turns to an ignored node."""

    model_nodes: frozenset[NodeId]
    is_standby: bool = False
    _answered_announces: int = field(default=0, init=False)  # The announce count at the last viable bid or open award.

    def _timeout_s(self, bidders: BidBook, declines: Declines) -> float:
        is_hopeless = self.long_waits(declines) and self.model_nodes <= declines.latest.keys()
        return 0.0 if is_hopeless else super()._timeout_s(bidders, declines)

    def long_waits(self, declines: Declines) -> tuple[NoBid, ...]:
        """Return why the model's nodes are busy for long, or nothing if one of them may bid soon."""
        own_declines = (decline for node, decline in declines.latest.items() if node in self.model_nodes)
        waits = tuple(decline for decline in own_declines if decline.reason in _PASSING_REASONS)
        return waits if all(map(is_long_wait, waits)) else ()

    def readmit(self, bidders: BidBook, declines: Declines, announced: int, *, has_candidates: bool) -> None:
        """Take the ignored bidders if no other node of the model is left.

        One shared server may have made them all fail. A node's record outlives it, so silence counts as well.
        """
        if has_candidates:
            self._answered_announces = announced
        if has_candidates or self.is_standby:
            return
        reasons = (decline.reason for node, decline in declines.latest.items() if node not in bidders.ignored)
        if _PASSING_REASONS.isdisjoint(reasons) and announced - self._answered_announces >= UNANSWERED_ANNOUNCES:
            bidders.readmitted |= bidders.ignored_bids.keys()
        elif self.model_nodes <= bidders.ignored:
            bidders.readmitted |= self.model_nodes
