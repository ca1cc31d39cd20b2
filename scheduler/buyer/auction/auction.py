"""The buyer's auction, which turns a job into at most one contract.

The buyer announces the job, nodes bid, and the best bid gets an award: the contract's terms with the buyer's signature.
An award locks no money. The winner first tries the job, and only then starts the contract on the chain. It may just as
well decline or vanish, so the buyer must be able to award the next bid while the first award is still valid. That is
safe because all awards of an auction share one contract number, which the chain accepts only once.

                     .-- a leader has fallen --.
                     v                         |
    ANNOUNCING -> GATHERING --------------> AWARDING -> SOLD
       |  ^                                    |
       |  '---------- no bid is left ----------'
       '-> VOIDING the awards, if any -> UNSOLD

A cancellation leads to VOIDING from each open state, and a winner that starts leads to SOLD from each of them.

Without a viable bid, the announce is repeated every second, for as long as the auction's `patience` lasts. The first
bid opens the `bidding`, which usually closes 0.3 s later. The bids' `winner_rule` then orders them, and the first one
wins if the chain confirms its node's track record and stake. These three objects hold all that differs between a market
and a group.

For example, three of four invited nodes bid for a small job, and the fourth stays silent. The buyer puts no value on
time. Bids rank by `ranking.cost`, which doubles a newcomer's price, and adds half for a node that has been paid
1,000 CYX without a failure.

    0.00 s  The job is announced.
    0.04 s  A, a newcomer, bids 10 CYX, which counts as 20.
    0.09 s  B, with that track record, bids 12 CYX, which counts as 18.
    0.15 s  C, with the same record, bids 15 CYX, which counts as 22.5.
    0.34 s  Bidding closes, and B gets an award for 12 CYX.
    2.34 s  B has not requested the order within 2 s, so A gets an award for 10 CYX.
    2.40 s  A requests the order, and must fetch the data, try the job and start within `ranking.trial_ms`.

If B wakes up and starts first, the job is B's for 12 CYX, and the chain refuses A. If nobody starts, the buyer uses up
the number on the chain, or waits until the awards have expired. Only then is the job unsold, and safe to offer again.

`Auction` is a pure state machine. `sale.py` feeds it bids, time and chain state, and carries out its effects.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from ....protocol.contract.accounts import NUMBERS_KEPT, Contract, Purse
from ....protocol.envelope.envelope import Signed
from ....protocol.limits import trade as limits
from ....protocol.messages.trade import Bid, NoBid, Reason
from ....protocol.units import NodeId
from ...contract.decline_text import PASSED_OVER, decline_detail, decline_text
from ...contract.events import Declined, Reached, clipped
from .awards import build_award
from .bidding import Bidding
from .bids import BidBook, BidEntry
from .declines import Declines, explain_unsold
from .effects import Effect, PublishAnnounce, ReadPurse, ReopenBidding, Unsold, VoidAwards
from .patience import JobPatience
from .winners import Winners

ANNOUNCE_MS = int(1_000 * limits.ANNOUNCE_INTERVAL_S)
NUMBER_SPENT_READS = 3
"""After this many consecutive reads show our number used but no contract, our unconfirmed `cancel_awards` has landed.
"""


class AuctionState(Enum):
    """The states that the module's docstring draws."""

    ANNOUNCING = auto()  # No bid can win, so the announce is repeated.
    GATHERING = auto()  # The bidding window is open, and no award is made.
    AWARDING = auto()  # A bid is being checked, or a winner has not started yet.
    VOIDING = auto()  # No more awards are made, and the earlier ones are still valid.
    SOLD = auto()
    UNSOLD = auto()


SELLING_STATES = frozenset({AuctionState.ANNOUNCING, AuctionState.GATHERING, AuctionState.AWARDING})
ENDED_STATES = frozenset({AuctionState.SOLD, AuctionState.UNSOLD})


@dataclass(slots=True)
class Auction:
    """The state of one auction."""

    bidders: BidBook
    bidding: Bidding  # decides when the bidding closes
    patience: JobPatience  # decides how long to announce without a bid
    slot: int  # the latest that was read from the chain
    declines: Declines = field(default_factory=Declines)
    winners: Winners = field(init=False)
    state: AuctionState = AuctionState.ANNOUNCING
    announced: int = 0
    is_cancelled: bool = False
    outcome: Contract | Unsold | None = None  # Set in SOLD and UNSOLD.
    _announced_ms: float = -math.inf
    _is_overtaken: bool = False  # So many later jobs have started that the chain no longer takes this one's number.
    _spent_reads: int = 0
    _effects: list[Effect] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.winners = Winners(self.bidders)

    @property
    def has_candidates(self) -> bool:
        """Whether an open award or a viable bid can still lead to a contract."""
        return self.state in SELLING_STATES and (self.winners.open_count > 0 or self.bidders.has_candidates)

    def next_wake_ms(self, now_ms: int) -> float:
        if self.state in ENDED_STATES:
            return math.inf
        deadlines = [self._announced_ms + ANNOUNCE_MS, self._give_up_at_ms()]
        deadlines += [*self.bidding.deadlines_ms(), *self.bidders.deadlines_ms(), *self.winners.deadlines_ms()]
        return min((at_ms for at_ms in deadlines if at_ms > now_ms), default=math.inf)

    # inputs ---------------------------------------------------------------------------------------------------------

    def on_bid(self, bid: Signed[Bid], now_ms: int) -> None:
        node = bid.sender
        self.bidding.on_bid(self.bidders.announce, bid)
        if node in self.bidders.shunned and self.bidders.sellers.admit(node):
            self.bidders.shunned_bids[node] = bid
            self.declines.record_reason(node, "ignored after a timeout on an earlier award")
            return
        if self.winners.may_bid_again(node, self.announced):
            self.bidders.remove(node)
        is_first = self.state in (AuctionState.ANNOUNCING, AuctionState.AWARDING) and not self.has_candidates
        if not self.bidders.add(bid, is_late=not is_first and self.bidding.is_late(now_ms)):
            return
        self.declines.latest.pop(node, None)
        if is_first:
            self.state = AuctionState.GATHERING
            self.bidding.open(now_ms, self.announced)
        elif self.state is AuctionState.GATHERING and self.bidders.leader is self.bidders.bids[node]:
            self.bidding.on_new_leader(now_ms)

    def on_decline(self, node: NodeId, decline: NoBid) -> None:
        """Record that a node declines to bid, withdraws its bid, or declines its award."""
        if not self.bidders.sellers.is_wanted(node):
            return  # Its reason must not end the wait for the named nodes, raise the budget or cause an upload.
        entry = self.bidders.bids.get(node)
        if entry is not None and decline.revision < entry.bid.message.revision:
            return  # The later bid has overtaken it.
        self.declines.record(node, decline)
        detail = decline_detail(decline)
        if entry is None or not entry.due_ms:
            self.bidders.remove(node)
            if self.declines.record_reason(node, decline.reason.name):
                self._effects.append(Declined(node, decline.reason.name, clipped(detail)))
        elif not entry.is_passed_over:
            self.winners.on_decline(entry, decline.reason, self.announced)
            cause = f"it declined: {detail or decline_text(decline.reason.name).label}"
            self._report_failure(entry, cause, decline.reason)

    def on_other_award(self, worker: NodeId, now_ms: int) -> None:
        """Record that a node has won another job."""
        self.bidding.on_other_award(worker, self.bidders.bids.get(worker), now_ms)

    def on_purse(self, node: NodeId, purse: Purse | None, now_ms: int) -> None:
        """Record a bidder's escrow account. `purse` is None if it has none or the chain is unreachable."""
        self.bidders.read(node, purse, now_ms)

    def on_chain_state(
        self, slot: int, contract: Contract | None, newest_number: int, *, is_used: bool = False
    ) -> None:
        """Record the chain's state: our escrow account's latest contract number, and whether it has used this one."""
        self.slot = max(self.slot, slot)
        if self.state in ENDED_STATES:
            return
        if contract is not None:
            self.state = AuctionState.SOLD
            self.outcome = contract
            return
        number = self.bidders.announce.number
        self._is_overtaken = newest_number >= number + NUMBERS_KEPT
        if self._is_overtaken:  # The awards need no transaction to be void.
            self.state = AuctionState.VOIDING
        is_number_used = is_used or self._is_overtaken or newest_number == number
        self._spent_reads = self._spent_reads + 1 if is_number_used and self.state is AuctionState.VOIDING else 0
        if self._spent_reads >= NUMBER_SPENT_READS:
            self.voided()

    def cancel(self) -> None:
        """Stop selling. A winner can still start until its award is void."""
        if self.state not in ENDED_STATES:
            self.is_cancelled = True
            self._stop_selling()

    def voided(self) -> None:
        """End the auction as unsold, because no award can lead to a contract any more."""
        if self.state not in ENDED_STATES:
            self.state = AuctionState.UNSOLD
            unsold = explain_unsold(self.bidders, self.declines, is_cancelled=self.is_cancelled)
            self.outcome = replace(unsold, is_overtaken=self._is_overtaken)

    # decisions ------------------------------------------------------------------------------------------------------

    def advance(self, now_ms: int) -> list[Effect]:
        """Advance the auction to `now_ms`, and return the effects that are due. There are none after it has ended."""
        if self.state in ENDED_STATES:
            return []
        for node in sorted(self.bidders.shunned_bids.keys() - self.bidders.shunned):
            self.on_bid(self.bidders.shunned_bids.pop(node), now_ms)
        for entry in self.winners.time_out(now_ms):
            cause = "it fetched the order but did not start" if entry.has_order else "it did not fetch the order"
            self._report_failure(entry, cause)
        if self.state in SELLING_STATES:
            self._sell(now_ms)
        if self.state is AuctionState.VOIDING and not self.winners.may_start(self.slot):
            self.voided()
        effects = self._effects
        self._effects = []
        return effects

    def _sell(self, now_ms: int) -> None:
        self.bidders.deferred = self.patience.deferred_nodes(self.bidders, self.declines, now_ms)
        self._effects += map(ReadPurse, self.bidders.to_read(now_ms))
        if self.state is AuctionState.GATHERING:
            self._close_bidding_if_due(now_ms)
        if self.state is not AuctionState.GATHERING:
            self.state = AuctionState.AWARDING if self.has_candidates else AuctionState.ANNOUNCING
        if self.state is AuctionState.AWARDING:
            self._award_best_bids(now_ms)
        elif not self.has_candidates:  # Also while GATHERING, once all its bids have been rejected or withdrawn.
            if now_ms < self._give_up_at_ms():
                self._announce_if_due(now_ms)
            else:
                self._stop_selling()

    def _give_up_at_ms(self) -> int:
        return self.patience.give_up_at_ms(self.bidders, self.declines) + self.winners.extension_ms

    def _announce_if_due(self, now_ms: int) -> None:
        if now_ms >= self._announced_ms + ANNOUNCE_MS:
            self._effects.append(PublishAnnounce(self.announced))
            self.announced += 1
            self._announced_ms = now_ms

    def _close_bidding_if_due(self, now_ms: int) -> None:
        responders = self.bidders.bids.keys() | self.declines.reasons.keys()
        if self.bidding.seeks_better_bid(self.bidders, responders):
            self._announce_if_due(now_ms)
        if self.bidding.is_closed(responders, now_ms):
            self.state = AuctionState.AWARDING
            self._effects.append(Reached("bids", f"{len(self.bidders.bids)} received"))

    def _award_best_bids(self, now_ms: int) -> None:
        while self.winners.has_room and (rank := self.bidders.best(now_ms)) is not None:
            entry = self.bidders.ranking[rank]
            if not self.bidding.allows_award(entry, self.bidders.sellers, now_ms):
                if self.bidding.reopen_if_due(entry, now_ms):
                    self.state = AuctionState.GATHERING
                    self._effects.append(ReopenBidding(entry.cost))
                return
            award = build_award(self.bidders, rank, self.slot)
            self.winners.add(entry, award.terms, now_ms)
            self._effects.append(award)

    def _report_failure(self, winner: BidEntry, cause: str, reason: Reason | None = None) -> None:
        """Report that a winner has declined for `reason`, or else has timed out."""
        code = "" if reason is None else reason.name
        self.declines.last_failure = cause
        self.declines.record_reason(winner.bid.sender, code or PASSED_OVER)
        self._effects.append(Declined(winner.bid.sender, PASSED_OVER, clipped(cause), code))

    def _stop_selling(self) -> None:
        if self.state is not AuctionState.VOIDING and self.winners.may_start(self.slot):
            self._effects.append(VoidAwards())
        self.state = AuctionState.VOIDING
