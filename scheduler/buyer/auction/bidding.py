"""Decides when an auction's bidding closes. There are three ways, and an auction has one of them.

    Bidding        a chat, or a small market   0.3 s after the first bid, or once all invited nodes have responded
    QueueBidding   a job among members         the same with 1 s, or 5 s if the best bid would have to wait
    OpenBidding    a large market              up to 1.5 s, for counterbids; it can be reopened

`worker/bidding/open_auctions.py` explains counterbids, and `reopening.py` why a buyer reopens the bidding.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass, field
from typing import ClassVar

from ....protocol.envelope.envelope import Signed
from ....protocol.limits import trade as limits
from ....protocol.limits.job import QUEUE_BIDS_WINDOW_S
from ....protocol.messages.trade import Announce, Bid
from ....protocol.units import NodeId
from .bids import BidBook, BidEntry
from .reopening import Reopenings
from .sellers import Sellers

WINDOW_MS = int(1_000 * limits.BIDS_WINDOW_S)
QUEUE_WINDOW_MS = int(1_000 * QUEUE_BIDS_WINDOW_S[0])
WAITING_WINDOW_MS = int(1_000 * QUEUE_BIDS_WINDOW_S[1])
COUNTERBID_MS = int(1_000 * limits.COUNTERBID_ARRIVES_S)
COUNTERBIDS_MAX_MS = int(1_000 * limits.COUNTERBIDS_MAX_S)
REOPENING_DELAY_MS = int(1_000 * limits.REOPENING_DELAY_S)
REOPENED_MS = int(1_000 * limits.REOPENED_S)


@dataclass
class Bidding:
    """Gathers the bids of the invited nodes. `awaited` are those of them that will respond."""

    awaited: frozenset[NodeId] = frozenset()
    _first_bid_ms: int = field(default=0, init=False)
    _closes_at_ms: int = field(default=0, init=False)
    gossips_all_bids: ClassVar[bool] = True  # Whether the gossiped award holds the other bids too.

    def open(self, now_ms: int, announced: int) -> None:
        """Begin to gather, at the first viable bid. `announced` is the number of announces so far."""
        self._first_bid_ms = now_ms
        self._closes_at_ms = now_ms + self._window_ms(announced)

    def _window_ms(self, announced: int) -> int:
        return WINDOW_MS

    def is_late(self, now_ms: int) -> bool:
        """Return whether a bid that arrives now may have been made in view of the others."""
        return now_ms > self._first_bid_ms + WINDOW_MS

    def is_closed(self, responders: Set[NodeId], now_ms: int) -> bool:
        return now_ms >= self._closes_at_ms or self._is_complete(responders)

    def _is_complete(self, responders: Set[NodeId]) -> bool:
        return bool(self.awaited) and self.awaited <= responders

    def deadlines_ms(self) -> list[int]:
        return [self._closes_at_ms]

    def seeks_better_bid(self, bidders: BidBook, responders: Set[NodeId]) -> bool:
        """Return whether the job is announced again although it has a bid. The bidding then stays open for longer."""
        return False

    def on_bid(self, announce: Announce, bid: Signed[Bid]) -> None:
        """Take note of any bid, also of one that does not count."""

    def on_new_leader(self, now_ms: int) -> None:
        """Take note that a bid has beaten all earlier ones."""

    def on_other_award(self, worker: NodeId, entry: BidEntry | None, now_ms: int) -> None:
        """Take note that a node has won another job. `entry` is its bid for this one."""

    def allows_award(self, entry: BidEntry, sellers: Sellers, now_ms: int) -> bool:
        """Return whether the best bid may have its award now."""
        return True

    def reopen_if_due(self, entry: BidEntry, now_ms: int) -> bool:
        """Return whether the bidding opens again, to beat a bid whose award was not allowed."""
        return False


class QueueBidding(Bidding):
    """Gathers bids for places in members' queues."""

    def _window_ms(self, announced: int) -> int:
        return QUEUE_WINDOW_MS

    def is_late(self, now_ms: int) -> bool:
        return False

    def seeks_better_bid(self, bidders: BidBook, responders: Set[NodeId]) -> bool:
        if not bidders.best_must_wait or self._is_complete(responders):
            return False
        self._closes_at_ms = self._first_bid_ms + WAITING_WINDOW_MS  # A free node may have missed the announce.
        return True


@dataclass(kw_only=True)
class OpenBidding(Bidding):
    """Gathers the counterbids of a pool's uninvited nodes too, which take `counterbids_ms` after the first bid."""

    counterbids_ms: int
    reopenings: Reopenings
    _reopens_at_ms: int | None = field(default=None, init=False)
    gossips_all_bids: ClassVar[bool] = False  # The pool has heard them, and would get each one twice.

    def _window_ms(self, announced: int) -> int:
        """Return how long to gather. Nobody waits for its turn once a repetition has invited the whole pool."""
        invited_count = limits.FIRST_ASKED * 4 ** max(0, announced - 1)
        is_pool_invited = invited_count >= len(self.reopenings.registered_nodes)
        return WINDOW_MS if is_pool_invited else max(WINDOW_MS, self.counterbids_ms)

    def _is_complete(self, responders: Set[NodeId]) -> bool:
        return False

    def deadlines_ms(self) -> list[int]:
        return [self._closes_at_ms, self._reopens_at_ms or 0]

    def on_bid(self, announce: Announce, bid: Signed[Bid]) -> None:
        self.reopenings.on_bid(announce, bid)

    def on_new_leader(self, now_ms: int) -> None:
        """Stay open until the nodes can have answered the new leader."""
        until_ms = min(now_ms + COUNTERBID_MS, self._first_bid_ms + COUNTERBIDS_MAX_MS)
        self._closes_at_ms = max(self._closes_at_ms, until_ms)

    def on_other_award(self, worker: NodeId, entry: BidEntry | None, now_ms: int) -> None:
        """Hold back the node's award for a moment, since it will probably withdraw.

        In a burst, all buyers would otherwise gossip an award to each of the cheapest nodes in turn. The other award
        may be fake, so it never removes a bid, and delays it only once.
        """
        self.reopenings.on_other_award(worker)
        if entry is not None and not entry.held_until_ms:
            entry.held_until_ms = now_ms + COUNTERBID_MS

    def allows_award(self, entry: BidEntry, sellers: Sellers, now_ms: int) -> bool:
        if now_ms < entry.held_until_ms:
            return False
        if entry.bid.sender in sellers.first or not self.reopenings.is_needed(entry.cost):
            self._reopens_at_ms = None
            return True
        if self._reopens_at_ms is None:  # A withdrawal can overtake the award that explains it.
            self._reopens_at_ms = now_ms + REOPENING_DELAY_MS
        return False

    def reopen_if_due(self, entry: BidEntry, now_ms: int) -> bool:
        if self._reopens_at_ms is None or now_ms < max(self._reopens_at_ms, entry.held_until_ms):
            return False
        self._reopens_at_ms = None
        self.reopenings.costs_to_beat.append(entry.cost)
        self._closes_at_ms = now_ms + REOPENED_MS
        return True
