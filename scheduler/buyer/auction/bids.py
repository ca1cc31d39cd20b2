"""All whose bids a buyer holds, ranked: what the chain says of them, and how far they are with an award. Pure.

Who bids claims a record and needs a stake; the chain is asked for both before an award. What it does not show is asked
for again, LOOK_AGAIN_S later, since a server may be behind; meanwhile others go first.
"""

from __future__ import annotations

import math
from bisect import insort
from dataclasses import dataclass, field

from msgspec.structs import replace

from ....protocol.contract.accounts import Config, Purse
from ....protocol.contract.money import least_deposit
from ....protocol.envelope.envelope import Signed
from ....protocol.evidence.ranking import cost, counts, rank, terms_of
from ....protocol.limits import trade as limits
from ....protocol.messages.trade import Announce, Bid
from ....protocol.units import JobId, NodeId
from .sellers import ANYBODY, Sellers

READ_PATIENCE_MS = int(1_000 * limits.SILENT_WINNER_S)
LOOK_AGAIN_MS = int(1_000 * limits.LOOK_AGAIN_S)


@dataclass(slots=True, eq=False)
class BidEntry:
    """`against` says why its bid does not hold: empty when it does, None before the chain has answered."""

    bid: Signed[Bid]
    against: str | None = None
    looked_ms: float = math.inf  # when we last asked for its purse, or saw it
    due_ms: int = 0  # until when it may ask for the order, and then start; 0 while it has no award
    asked: bool = False  # for the order
    latest_ms: int = 0  # to which a slow upload may move `due_ms`
    over: bool = False  # it has declined, or was idle: others are next
    idle: bool = False  # it has let us wait until `due_ms`


@dataclass(slots=True)
class BidBook:
    """At most BIDS_HEARD_MAX, with one bid each."""

    job: JobId
    announce: Announce
    config: Config
    sellers: Sellers = ANYBODY  # who may win, whatever others bid
    bids: dict[NodeId, BidEntry] = field(default_factory=dict)
    ranking: list[BidEntry] = field(default_factory=list)  # the best first
    reading: set[NodeId] = field(default_factory=set)  # whose purses we have asked for

    def add(self, bid: Signed[Bid]) -> bool:
        """Whether it counts. The first one of each node does, as long as there is room: those that cannot win make
        it."""
        said = bid.message
        in_time = said.starts_in_ms <= 1_000 * limits.STARTS_IN_MAX_S
        if said.job != self.job or not counts(self.announce, said) or not in_time or bid.sender in self.bids:
            return False
        if len(self.bids) >= limits.BIDS_HEARD_MAX:
            hopeless = (node for node, one in self.bids.items() if not one.due_ms and self._is_hopeless(one))
            if (leaving := next(hopeless, None)) is None:
                return False
            self.remove(leaving)
        self.bids[bid.sender] = bidder = BidEntry(bid)
        insort(self.ranking, bidder, key=lambda one: rank(self.job, self.announce, one.bid))
        return True

    def remove(self, node: NodeId) -> None:
        if (gone := self.bids.pop(node, None)) is not None:
            self.ranking.remove(gone)

    def _is_hopeless(self, one: BidEntry) -> bool:
        return bool(one.against) or not self.sellers.admit(one.bid.sender)

    def _may_win(self, one: BidEntry) -> bool:
        return not one.due_ms and self.sellers.admit(one.bid.sender)

    def _in_turn(self) -> list[BidEntry]:
        """As they are to win."""
        if not self.sellers.has_preference:
            return self.ranking
        return sorted(
            self.ranking, key=lambda one: self.sellers.turn(one.bid.sender, is_proven=one.bid.message.done > 0)
        )

    @property
    def hopeful(self) -> bool:
        """Whether anybody is left whose bid may hold."""
        return any(self._may_win(one) and not one.against for one in self.ranking)

    def best(self, now_ms: int) -> int | None:
        """The place of the best bid that holds. A better one whose purse is still being read for the first time is
        waited for, though not longer than for a silent winner."""
        for one in self._in_turn():
            if self._may_win(one) and one.against == "":
                return self.ranking.index(one)
            if self._may_win(one) and one.against is None and now_ms < one.looked_ms + READ_PATIENCE_MS:
                return None
        return None

    def to_read(self, now_ms: int) -> list[NodeId]:
        """Whose purse to read now, a few at a time: those who were never looked at, the best first; and if nobody else
        is left, the doubted again. What was against them stays so until then."""
        waiting = [one for one in self._in_turn() if not one.due_ms and one.bid.sender not in self.reading]
        chosen = [one for one in waiting if one.against is None]
        if not chosen and not self.hopeful:
            due = (one for one in waiting if one.looked_ms + LOOK_AGAIN_MS <= now_ms)
            chosen = sorted(due, key=lambda one: one.looked_ms)
        chosen = chosen[: limits.PURSES_READ_AT_ONCE - len(self.reading)]
        for one in chosen:
            one.looked_ms = now_ms
            self.reading.add(one.bid.sender)
        return [one.bid.sender for one in chosen]

    def read(self, node: NodeId, purse: Purse | None, now_ms: int) -> None:
        self.reading.discard(node)
        if (one := self.bids.get(node)) is not None:
            one.looked_ms, one.against = now_ms, _against(self.announce, one.bid.message, purse, self.config)


def _against(announce: Announce, bid: Bid, purse: Purse | None, config: Config) -> str:
    """Only lies that make a bid look better count."""
    if purse is None:
        return "it has no escrow account on the chain"
    true_cost = cost(announce, replace(bid, done=purse.done, failed=purse.failed))
    if true_cost > cost(announce, bid) or (bid.done and not purse.done):
        return "its on-chain job history is worse than its bid states"
    if max(0, purse.free_stake) < least_deposit(announce.kind, terms_of(announce, bid, 0), config):
        return "its free stake does not cover a claim's deposit"
    return ""
