"""Pure bookkeeping of an auction's bids: their ranking, their validation and the state of their awards.

A bid states a track record and requires stake, and both are checked on the chain before an award. A failed check is
repeated after CHAIN_REREAD_S, because the RPC endpoint may lag. Other bids go first in the meantime.

Gossiped bids are public, so the last bidder could win by one micro-CYX. A late bid therefore gets ahead only of those
that it beats by COUNTERBID_SAVING_MIN. The ranking in an award stays the one that anybody can recompute.
"""

from __future__ import annotations

import math
from bisect import insort
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

from ....protocol.contract.accounts import Config, Purse
from ....protocol.contract.money import min_deposit
from ....protocol.envelope.envelope import Signed
from ....protocol.evidence.bid_limits import is_acceptable
from ....protocol.evidence.ranking import cost, rank, terms_of, undercuts
from ....protocol.limits import trade as limits
from ....protocol.messages.trade import Announce, Bid
from ....protocol.units import JobId, NodeId
from .sellers import ANYBODY, Sellers

READ_TIMEOUT_MS = int(1_000 * limits.SILENT_WINNER_S)
RECHECK_INTERVAL_MS = int(1_000 * limits.CHAIN_REREAD_S)


@dataclass(slots=True, eq=False)
class BidEntry:
    """A bid and its state. `rejection` is why the bid is invalid, empty if it is valid, or None until it is checked."""

    bid: Signed[Bid]
    sort_key: tuple[int, int, NodeId]  # see `ranking.rank`
    rejection: str | None = None
    checked_ms: float = math.inf  # When its escrow account was last requested or read.
    due_ms: int = 0  # The deadline for fetching the order, and then for starting. 0 without an award.
    held_until_ms: int = 0  # No award is made before this time, because the node has won another job.
    has_order: bool = False
    latest_ms: int = 0  # The limit to which a slow upload may extend `due_ms`.
    downloaded_bytes: int = 0  # How much of the hub files the winner has reported.
    has_declined: bool = False  # The winner declined its award.
    timed_out: bool = False  # The winner missed `due_ms`.

    @property
    def is_passed_over(self) -> bool:
        return self.has_declined or self.timed_out

    @property
    def is_queued(self) -> bool:
        """Whether the node would put the job into its queue."""
        return self.bid.message.queue is not None

    @property
    def cost(self) -> int:
        """The bid's effective cost."""
        return self.sort_key[0]

    def beats(self, earlier: BidEntry, *, is_late: bool) -> bool:
        return undercuts(self.cost, earlier.cost) if is_late else self.sort_key < earlier.sort_key


class AwardOrder(NamedTuple):
    """The bids in the order in which they get awards."""

    entries: Sequence[BidEntry]
    merit: str = ""  # What the first one has, for the user, unless that is the lowest cost.


WinnerRule = Callable[["BidBook"], AwardOrder]


def lowest_cost(book: BidBook) -> AwardOrder:
    return AwardOrder(book.precedence)


def earliest_end(book: BidBook) -> AwardOrder:
    def ends_in_ms(entry: BidEntry) -> int:
        bid = entry.bid.message
        return max(bid.starts_in_ms, book.backlogs_ms.get(entry.bid.sender, 0)) + bid.work_ms

    return AwardOrder(sorted(book.ranking, key=ends_in_ms), "the first to finish")


def lowest_cost_unless_it_waits(book: BidBook) -> AwardOrder:
    """Order by the end if the cheapest node is not free, since a whole sweep would otherwise queue there."""
    return earliest_end(book) if book.best_must_wait else lowest_cost(book)


@dataclass(slots=True)
class BidBook:
    """The ranked bids of one auction: one per node, and at most BIDS_HEARD_MAX."""

    job: JobId
    announce: Announce
    config: Config
    sellers: Sellers = ANYBODY
    winner_rule: WinnerRule = lowest_cost
    may_queue: bool = False  # Whether bids for a place in a queue count.
    backlogs_ms: Mapping[NodeId, int] = field(default_factory=dict)  # see `queues.own_backlogs_ms`
    opened_ms: int = 0
    bids: dict[NodeId, BidEntry] = field(default_factory=dict)
    ranking: list[BidEntry] = field(default_factory=list)  # the best first
    precedence: list[BidEntry] = field(default_factory=list)  # The ranking, with late bids moved back.
    reading: set[NodeId] = field(default_factory=set)  # Bidders whose escrow account is being read.
    shunned: frozenset[NodeId] = frozenset()  # The nodes that have failed the buyer in earlier jobs.
    shunned_bids: dict[NodeId, Signed[Bid]] = field(default_factory=dict)  # Kept until their nodes may bid again.
    deferred: frozenset[NodeId] = frozenset()  # The nodes that get no award yet, because a preferred one may bid soon.

    def add(self, bid: Signed[Bid], *, is_late: bool = False) -> bool:
        """Add a node's first valid bid, and return whether it was added. A full book evicts a bid that cannot win."""
        message = bid.message
        if message.job != self.job or bid.sender in self.bids:
            return False
        if not is_acceptable(self.announce, message, may_queue=self.may_queue):
            return False
        if len(self.bids) >= limits.BIDS_HEARD_MAX:
            evictable = (node for node, entry in self.bids.items() if not entry.due_ms and self._cannot_win(entry))
            if (evicted := next(evictable, None)) is None:
                return False
            self.remove(evicted)
        self.bids[bid.sender] = bidder = BidEntry(bid, rank(self.job, self.announce, bid))
        insort(self.ranking, bidder, key=lambda entry: entry.sort_key)
        beaten = (index for index, entry in enumerate(self.precedence) if bidder.beats(entry, is_late=is_late))
        self.precedence.insert(next(beaten, len(self.precedence)), bidder)
        return True

    def remove(self, node: NodeId) -> None:
        if (entry := self.bids.pop(node, None)) is not None:
            self.ranking.remove(entry)
            self.precedence.remove(entry)

    def _cannot_win(self, entry: BidEntry) -> bool:
        return bool(entry.rejection) or not self.sellers.admit(entry.bid.sender)

    def _may_win(self, entry: BidEntry) -> bool:
        return not entry.due_ms and self.sellers.admit(entry.bid.sender) and entry.bid.sender not in self.deferred

    @property
    def leader(self) -> BidEntry | None:
        """The best remaining bid, before the buyer's preferences."""
        return next((entry for entry in self.precedence if self._may_win(entry) and not entry.rejection), None)

    @property
    def best_must_wait(self) -> bool:
        """Whether the best remaining bid of the ranking is for a place behind other jobs, or at a paused node."""
        entry = self.leader
        if entry is None or (place := entry.bid.message.queue) is None:
            return False
        is_late = entry.bid.message.starts_in_ms > 1_000 * limits.STARTS_IN_MAX_S
        return is_late or bool(place.position or self.backlogs_ms.get(entry.bid.sender))

    @property
    def may_become_viable(self) -> bool:
        """Whether a bid may win later, because its node is only ignored for now, is slow, or has its stake in use."""
        return bool(self.shunned_bids) or any(
            (entry.timed_out or not entry.due_ms) and self.sellers.admit(node) for node, entry in self.bids.items()
        )

    def deadlines_ms(self) -> list[float]:
        """Return the times at which a bid is checked again, or no longer waited for or held back."""
        deadlines: list[float] = [entry.held_until_ms for entry in self.ranking]
        for node, entry in self.bids.items():
            deadlines.append(entry.checked_ms + (READ_TIMEOUT_MS if node in self.reading else RECHECK_INTERVAL_MS))
        return deadlines

    def _in_award_order(self) -> Sequence[BidEntry]:
        """Return the bids in award order, with the buyer's preferences applied."""
        entries = self.winner_rule(self).entries
        if not self.sellers.has_preference:
            return entries
        return sorted(
            entries, key=lambda entry: self.sellers.turn(entry.bid.sender, is_proven=entry.bid.message.done > 0)
        )

    @property
    def has_candidates(self) -> bool:
        """Whether any bid remains that is valid or not checked yet."""
        return any(self._may_win(entry) and not entry.rejection for entry in self.ranking)

    def best(self, now_ms: int) -> int | None:
        """Return the rank of the best valid bid, or None if no award should be made now.

        A better bid that is being checked for the first time is waited for, up to READ_TIMEOUT_MS.
        """
        for entry in self._in_award_order():
            if self._may_win(entry) and entry.rejection == "":
                return self.ranking.index(entry)
            if self._may_win(entry) and entry.rejection is None and now_ms < entry.checked_ms + READ_TIMEOUT_MS:
                return None
        return None

    def to_read(self, now_ms: int) -> list[NodeId]:
        """Return the next few bidders whose escrow accounts should be read, and mark them as being read.

        Unchecked bids come first, in award order. Rejected bids are checked again only when no viable bid is left, and
        stay rejected until then.
        """
        candidates = [
            entry for entry in self._in_award_order() if not entry.due_ms and entry.bid.sender not in self.reading
        ]
        batch = [entry for entry in candidates if entry.rejection is None]
        if not batch and not self.has_candidates:
            due = (entry for entry in candidates if entry.checked_ms + RECHECK_INTERVAL_MS <= now_ms)
            batch = sorted(due, key=lambda entry: entry.checked_ms)
        batch = batch[: limits.CONCURRENT_PURSE_READS - len(self.reading)]
        for entry in batch:
            entry.checked_ms = now_ms
            self.reading.add(entry.bid.sender)
        return [entry.bid.sender for entry in batch]

    def read(self, node: NodeId, purse: Purse | None, now_ms: int) -> None:
        """Validate a node's bid against its escrow account."""
        self.reading.discard(node)
        if (entry := self.bids.get(node)) is not None:
            entry.checked_ms = now_ms
            entry.rejection = _rejection_reason(self.announce, entry, purse, self.config)


def _rejection_reason(announce: Announce, entry: BidEntry, purse: Purse | None, config: Config) -> str:
    """Return why the chain contradicts a bid, or an empty string. Only errors in the bidder's favour count."""
    if purse is None:
        return "it has no escrow account on the chain"
    bid = entry.bid.message
    true_cost = cost(announce, replace(bid, done=purse.done, failed=purse.failed))
    if true_cost > cost(announce, bid) or (bid.done and not purse.done):
        return "its on-chain job history is worse than its bid states"
    returning_stake = purse.at_risk if entry.is_queued else 0  # Open claims are paid by the job's turn.
    if max(0, purse.free_stake + returning_stake) < min_deposit(announce.kind, terms_of(announce, bid, 0), config):
        return "its free stake does not cover a claim's deposit"
    return ""
