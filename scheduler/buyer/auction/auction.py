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

Without a viable bid, the announce is repeated every second. That usually lasts a minute, but only seconds if nodes
decline for reasons that waiting cannot change (see `declines.py`). Bidding closes 0.3 s after the first bid, or once
all invited nodes have responded. A large pool gets up to 1.5 s for the counterbids that
`worker/bidding/open_auctions.py` explains. A bid wins only if the chain confirms its node's track record and stake. If
a cheaper bid has come to nothing, it may have kept other nodes silent, and the buyer reopens the bidding before it pays
more (see `reopening.py`).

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

The buyer's uploads extend a winner's deadline. The winner's downloads from a hub extend it only if no other bid is
left. A member that bids for a place in its queue starts the contract as soon as it has the data. After n timeouts,
n awards may be open concurrently, up to OPEN_AWARDS_MAX, so that many silent bidders cannot stall the auction.

`Auction` is a pure state machine. `sale.py` feeds it bids, time and chain state, and carries out its effects.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from enum import Enum, auto

from ....protocol.contract.accounts import NUMBERS_KEPT, Contract, JurorRegistry, Purse
from ....protocol.envelope.envelope import Signed
from ....protocol.errors import CauseCode
from ....protocol.evidence.ranking import asked, slow_download_ms, slow_upload_ms
from ....protocol.limits import trade as limits
from ....protocol.limits.job import BUSY_AUCTION_S, QUEUE_BIDS_WINDOW_S
from ....protocol.messages.trade import BUSY_REASONS, Bid, NoBid, Reason
from ....protocol.units import JobId, NodeId
from ...contract.decline_text import PASSED_OVER, decline_detail, decline_text
from ...contract.events import Declined, Reached, clipped
from .awards import build_award, longest_upload_ms, start_within_ms
from .bids import READ_TIMEOUT_MS, RECHECK_INTERVAL_MS, BidBook, BidEntry
from .busy import is_long_wait
from .declines import QUEUEING_REASONS, TEMPORARY_REASONS, bid_timeout_s, why_unsold
from .effects import Effect, PublishAnnounce, ReadPurse, ReopenBidding, Unsold, VoidAwards
from .reopening import Reopenings

ANNOUNCE_MS = int(1_000 * limits.ANNOUNCE_INTERVAL_S)
UNSOLD_MS = int(1_000 * limits.UNSOLD_AFTER_S)
WINDOW_MS = int(1_000 * limits.BIDS_WINDOW_S)
SILENT_MS = int(1_000 * limits.SILENT_WINNER_S)
QUEUE_WINDOW_MS = int(1_000 * QUEUE_BIDS_WINDOW_S[0])
COUNTERBID_MS = int(1_000 * limits.COUNTERBID_ARRIVES_S)
COUNTERBIDS_MAX_MS = int(1_000 * limits.COUNTERBIDS_MAX_S)
REOPENING_DELAY_MS = int(1_000 * limits.REOPENING_DELAY_S)
REOPENED_MS = int(1_000 * limits.REOPENED_S)
WAITING_WINDOW_MS = int(1_000 * QUEUE_BIDS_WINDOW_S[1])
UNANSWERED_ANNOUNCES = 5  # before a conversation turns to an ignored node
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


class EndCause(Enum):
    """Why an auction has stopped selling."""

    GAVE_UP = auto()
    CANCELLED = auto()


@dataclass(slots=True)
class Auction:
    """The state of one auction.

    Bids from `ignored` nodes, which timed out on earlier awards, are set aside. `invited` holds the registered nodes
    that the first announce invites.
    """

    bidders: BidBook
    slot: int
    opened_ms: int
    ignored: frozenset[NodeId] = frozenset()
    invited: frozenset[NodeId] = frozenset()
    is_patient: bool = False  # Whether to wait longer for nodes that are busy and cannot queue the job.
    model_nodes: frozenset[NodeId] = frozenset()
    """The nodes that serve a conversation's model. A person is waiting, so it ends once they are all busy for long."""
    is_standby: bool = False  # Whether the conversation is bought in reserve, so that it needs no last resort.
    judge_only_nodes: frozenset[NodeId] = frozenset()  # They never respond, so the bidding does not wait for them.
    counterbids_ms: int = 0  # How long counterbids take to arrive after the first bid, or 0 if none can come.
    ignored_bids: dict[NodeId, Signed[Bid]] = field(default_factory=dict)  # The bids of ignored nodes.
    announced: int = 0
    announced_ms: float = -math.inf
    reopenings: Reopenings = field(default_factory=Reopenings)
    state: AuctionState = AuctionState.ANNOUNCING
    awarded: list[BidEntry] = field(default_factory=list)
    reasons: dict[NodeId, str] = field(default_factory=dict)
    declines: dict[NodeId, NoBid] = field(default_factory=dict)  # The latest NoBid of each node.
    last_failure: str = ""  # why the last winner was passed over
    last_slot: int = 0  # All awards expire after this slot.
    timeout_count: int = 0  # The number of winners that timed out.
    end_cause: EndCause | None = None  # Set from VOIDING on.
    outcome: Contract | Unsold | None = None  # Set in SOLD and UNSOLD.
    _first_bid_ms: int = 0  # When the latest bidding window opened. A reopening does not change it.
    _closes_at_ms: int = 0  # When GATHERING ends.
    _reopens_at_ms: int | None = None
    _newest_number: int = 0  # The buyer's latest contract number on the chain.
    _spent_reads: int = 0
    _answered_announces: int = 0  # The announce count when there was last a viable bid or an open award.
    _readmitted: frozenset[NodeId] = frozenset()  # Ignored nodes that this auction takes as its last resort.
    _declined_at: dict[NodeId, int] = field(default_factory=dict)  # The announce count when each winner declined.
    _effects: list[Effect] = field(default_factory=list)

    @property
    def open_awards(self) -> int:
        """The number of awards that may still lead to a start soon."""
        return sum(not entry.is_passed_over for entry in self.awarded)

    @property
    def timed_out_winners(self) -> tuple[NodeId, ...]:
        """The winners that timed out."""
        return tuple(entry.bid.sender for entry in self.awarded if entry.timed_out)

    @property
    def has_candidates(self) -> bool:
        """Whether an open award or a viable bid can still lead to a contract."""
        return self.state in SELLING_STATES and (self.open_awards > 0 or self.bidders.has_candidates)

    @property
    def _last_resort(self) -> frozenset[NodeId]:
        """The ignored bidders that a conversation needs, because no other node of its model is left.

        One shared server may have made them all fail. A node's record outlives it, so silence counts as well.
        """
        if not self.model_nodes or self.is_standby or self.has_candidates:
            return frozenset()
        waits = QUEUEING_REASONS | TEMPORARY_REASONS
        may_bid_soon = any(each.reason in waits and node not in self.ignored for node, each in self.declines.items())
        if not may_bid_soon and self.announced - self._answered_announces >= UNANSWERED_ANNOUNCES:
            return frozenset(self.ignored_bids)
        return self.model_nodes if self.model_nodes <= self.ignored else frozenset()

    @property
    def _is_overtaken(self) -> bool:
        """Whether so many later jobs have started that the chain no longer takes this one's number."""
        return self._newest_number >= self.bidders.announce.number + NUMBERS_KEPT

    def next_wake_ms(self, now_ms: int) -> float:
        if self.state in ENDED_STATES:
            return math.inf
        deadlines = [self.announced_ms + ANNOUNCE_MS, self._give_up_at_ms(), self._reopens_at_ms or 0]
        if self.state is AuctionState.GATHERING:
            deadlines.append(self._closes_at_ms)
        deadlines += [entry.due_ms for entry in self.awarded if not entry.is_passed_over]
        for node, entry in self.bidders.bids.items():
            deadlines.append(entry.held_until_ms)
            deadlines.append(
                entry.checked_ms + (READ_TIMEOUT_MS if node in self.bidders.reading else RECHECK_INTERVAL_MS)
            )
        return min((at_ms for at_ms in deadlines if at_ms > now_ms), default=math.inf)

    # inputs ---------------------------------------------------------------------------------------------------------

    def on_bid(self, bid: Signed[Bid], now_ms: int) -> None:
        self.reopenings.on_bid(self.bidders.announce, bid)
        if bid.sender in self.ignored and self.bidders.sellers.admit(bid.sender):
            self._record_reason(bid.sender, "ignored after a timeout on an earlier award")
            self.ignored_bids[bid.sender] = bid
            return
        if self._was_busy(bid.sender):
            self.bidders.remove(bid.sender)
        is_first = self.state in SELLING_STATES - {AuctionState.GATHERING} and not self.has_candidates
        is_queued = bid.message.queue is not None
        is_late = not is_first and not is_queued and now_ms > self._first_bid_ms + WINDOW_MS
        if not self.bidders.add(bid, is_late=is_late):
            return
        self.declines.pop(bid.sender, None)
        if is_first:
            self._first_bid_ms = now_ms
            self._gather(now_ms + (QUEUE_WINDOW_MS if is_queued else self._window_ms))
        elif self.state is AuctionState.GATHERING and self.bidders.leader is self.bidders.bids[bid.sender]:
            self._wait_for_counterbids(now_ms)

    @property
    def _window_ms(self) -> int:
        """How long to gather gossiped bids. Nobody waits for its turn once a repetition has invited the whole pool."""
        invited_count = limits.FIRST_ASKED * 4 ** max(0, self.announced - 1)
        is_pool_invited = invited_count >= len(self.reopenings.registered_nodes)
        return WINDOW_MS if is_pool_invited else max(WINDOW_MS, self.counterbids_ms)

    def _gather(self, until_ms: int) -> None:
        self.state = AuctionState.GATHERING
        self._closes_at_ms = until_ms

    def _wait_for_counterbids(self, now_ms: int) -> None:
        """Keep the bidding open until the nodes can have answered a change of the leader."""
        if self.counterbids_ms:
            until_ms = min(now_ms + COUNTERBID_MS, self._first_bid_ms + COUNTERBIDS_MAX_MS)
            self._closes_at_ms = max(self._closes_at_ms, until_ms)

    def _was_busy(self, node: NodeId) -> bool:
        """Return whether a winner declined because it was busy and we have announced again since, so it may rebid."""
        entry = self.bidders.bids.get(node)
        declined_as_busy = (
            entry is not None
            and entry.is_passed_over
            and not entry.timed_out
            and self.reasons.get(node) in {reason.name for reason in BUSY_REASONS}
        )
        return declined_as_busy and self.announced > self._declined_at.get(node, self.announced)

    def on_decline(self, node: NodeId, decline: NoBid) -> None:
        """Record that a node declines to bid, or that a winner declines its award."""
        if not self.bidders.sellers.is_wanted(node):
            return  # Its reason must not end the wait for the named nodes, raise the budget or cause an upload.
        reason = Reason(decline.reason).name
        bidder = self.bidders.bids.get(node)
        if bidder is not None and decline.revision < bidder.bid.message.revision:
            return  # The later bid has overtaken it.
        if node in self.declines or node in self.invited or len(self.declines) < limits.BIDS_HEARD_MAX:
            self.declines[node] = decline
        if bidder is None or not bidder.due_ms:
            self.bidders.remove(node)
            if self._record_reason(node, reason):
                self._effects.append(Declined(node, reason, clipped(decline_detail(decline))))
        elif not bidder.is_passed_over:
            self._declined_at[node] = self.announced
            self._pass_over(bidder, f"it declined: {decline_detail(decline) or decline_text(reason).label}", reason)

    def on_other_award(self, worker: NodeId, now_ms: int) -> None:
        """Record that a node has won another job. Its own award waits briefly, since it will probably withdraw.

        In a burst, all buyers would otherwise gossip an award to each of the cheapest nodes in turn. The other award
        may be fake, so it never removes a bid, and delays it only once.
        """
        self.reopenings.on_other_award(worker)
        entry = self.bidders.bids.get(worker)
        if self.counterbids_ms and entry is not None and not entry.held_until_ms:
            entry.held_until_ms = now_ms + COUNTERBID_MS

    def on_order_fetched(self, node: NodeId, now_ms: int) -> None:
        """Record that a winner has fetched the order, which starts the time limit for its trial."""
        entry = self.bidders.bids.get(node)
        # A winner that already timed out still gets its chance.
        if entry is not None and entry.due_ms and not entry.has_order and (entry.timed_out or not entry.is_passed_over):
            entry.due_ms = now_ms + start_within_ms(self.bidders.announce, entry)
            entry.latest_ms = entry.due_ms + slow_upload_ms(self.bidders.announce)
            if entry.is_queued:
                entry.latest_ms = now_ms + longest_upload_ms(self.bidders.announce)
            entry.has_order = True
            entry.is_passed_over = False
            entry.timed_out = False

    def record_upload(self, node: NodeId, now_ms: int) -> None:
        """Record that a winner downloaded a chunk. Our upload time extends both its deadline and the auction's."""
        entry = self.bidders.bids.get(node)
        if entry is not None and entry.has_order and (not entry.is_passed_over or entry.is_queued):
            self._extend(entry, min(entry.latest_ms, now_ms + start_within_ms(self.bidders.announce, entry)), now_ms)

    @property
    def downloading_winners(self) -> list[NodeId]:
        """The winners that may be downloading from a hub, which they must finish before they start."""
        entries = (entry for entry in self.awarded if entry.has_order and not entry.is_queued)
        return [entry.bid.sender for entry in entries if entry.timed_out or not entry.is_passed_over]

    def record_download(self, node: NodeId, done_bytes: int, now_ms: int) -> None:
        """Record a winner's report of its hub download. It may be false, so it never holds back another bid."""
        entry = self.bidders.bids.get(node)
        if entry is None or done_bytes <= entry.downloaded_bytes:
            return
        entry.downloaded_bytes = done_bytes
        if not self.bidders.has_candidates:
            latest_ms = entry.latest_ms + slow_download_ms(self.bidders.announce)
            self._extend(entry, min(latest_ms, now_ms + start_within_ms(self.bidders.announce, entry)), now_ms)

    def _extend(self, entry: BidEntry, due_ms: int, now_ms: int) -> None:
        """Move a winner's deadline to `due_ms`, and take it back into the auction if it had only timed out."""
        if due_ms > max(now_ms, entry.due_ms) and (entry.timed_out or not entry.is_passed_over):
            self.opened_ms = min(now_ms, self.opened_ms + due_ms - entry.due_ms)
            entry.due_ms = due_ms
            entry.is_passed_over = False
            entry.timed_out = False

    def on_purse(self, node: NodeId, purse: Purse | None, now_ms: int) -> None:
        """Record a bidder's escrow account. `purse` is None if it has none or the chain is unreachable."""
        self.bidders.read(node, purse, now_ms)

    def on_chain_state(
        self, slot: int, contract: Contract | None, newest_number: int, *, is_used: bool = False
    ) -> None:
        """Record the chain's state: our escrow account's latest contract number, and whether it has used this one."""
        self.slot = max(self.slot, slot)
        self._newest_number = newest_number
        if self.state in ENDED_STATES:
            return
        if contract is not None:
            self.state = AuctionState.SOLD
            self.outcome = contract
            return
        if self._is_overtaken:  # The awards need no transaction to be void.
            self.state = AuctionState.VOIDING
            self.end_cause = self.end_cause or EndCause.GAVE_UP
        is_number_used = is_used or self._is_overtaken or newest_number == self.bidders.announce.number
        self._spent_reads = self._spent_reads + 1 if is_number_used and self.state is AuctionState.VOIDING else 0
        if self._spent_reads >= NUMBER_SPENT_READS:
            self.voided()

    def cancel(self) -> None:
        """Stop selling. A winner can still start until its award is void."""
        if self.state not in ENDED_STATES:
            self._stop_selling(EndCause.CANCELLED)

    def voided(self) -> None:
        """End the auction as unsold, because no award can lead to a contract any more."""
        if self.state not in ENDED_STATES:
            self.state = AuctionState.UNSOLD
            self.outcome = self._unsold()

    def _record_reason(self, node: NodeId, reason: str) -> bool:
        """Record why a node is not taking the job, and return whether the reason has changed."""
        previous = self.reasons.get(node)
        if previous is not None or len(self.reasons) < limits.BIDS_HEARD_MAX:
            self.reasons[node] = reason
        return self.reasons.get(node) != previous

    # decisions ------------------------------------------------------------------------------------------------------

    def advance(self, now_ms: int) -> list[Effect]:
        """Advance the auction to `now_ms`, and return the effects that are due. There are none after it has ended."""
        if self.state in ENDED_STATES:
            return []
        self._readmitted |= self._last_resort
        self.ignored -= self._readmitted
        for node in self.ignored_bids.keys() - self.ignored:
            self.on_bid(self.ignored_bids.pop(node), now_ms)
        if self.has_candidates:
            self._answered_announces = self.announced
        self._pass_over_late_winners(now_ms)
        if self.state in SELLING_STATES:
            self._sell(now_ms)
        if self.state is AuctionState.VOIDING and not self._has_valid_awards:
            self.voided()
        effects = self._effects
        self._effects = []
        return effects

    def _pass_over_late_winners(self, now_ms: int) -> None:
        for entry in self.awarded:
            if not entry.is_passed_over and now_ms >= entry.due_ms:
                cause = "it fetched the order but did not start" if entry.has_order else "it did not fetch the order"
                self.timeout_count += 1
                entry.timed_out = True
                self._pass_over(entry, cause, PASSED_OVER)

    def _sell(self, now_ms: int) -> None:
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
                self._stop_selling(EndCause.GAVE_UP)

    def _stop_selling(self, cause: EndCause) -> None:
        if self.state is not AuctionState.VOIDING and self._has_valid_awards:
            self._effects.append(VoidAwards())
        self.state = AuctionState.VOIDING
        self.end_cause = cause

    @property
    def _has_valid_awards(self) -> bool:
        """Whether a contract may still appear on the chain."""
        return bool(self.awarded) and self.slot <= self.last_slot + limits.VOID_SLOTS

    def _announce_if_due(self, now_ms: int) -> None:
        if now_ms >= self.announced_ms + ANNOUNCE_MS:
            self._effects.append(PublishAnnounce(self.announced))
            self.announced += 1
            self.announced_ms = now_ms

    def _give_up_at_ms(self) -> int:
        """Return the time at which to stop announcing.

        The full timeout applies if a bid may become viable later, because its node is only ignored for now or its stake
        is in use.
        """
        if self._long_waits() and self.model_nodes <= self.declines.keys():
            return self.opened_ms
        if self.is_patient and any(decline.reason in QUEUEING_REASONS for decline in self.declines.values()):
            return self.opened_ms + int(1_000 * BUSY_AUCTION_S)
        bids = self.bidders.bids
        excluded = self.bidders.sellers.but | self.bidders.sellers.failed
        if self.ignored_bids or any(
            (not entry.due_ms or entry.timed_out) and self.bidders.sellers.admit(node) for node, entry in bids.items()
        ):
            return self.opened_ms + UNSOLD_MS
        declines = self.declines | dict.fromkeys(excluded & bids.keys(), NoBid(self.bidders.job, Reason.ORDER, ""))
        return self.opened_ms + int(1_000 * bid_timeout_s(declines, self.invited))

    def _long_waits(self) -> tuple[NoBid, ...]:
        """Return why the model's nodes are busy for long, or nothing if one of them may bid soon."""
        declines = [decline for node, decline in self.declines.items() if node in self.model_nodes]
        waits = [decline for decline in declines if decline.reason in QUEUEING_REASONS | TEMPORARY_REASONS]
        return tuple(waits) if all(map(is_long_wait, waits)) else ()

    def _close_bidding_if_due(self, now_ms: int) -> None:
        awaited = self.invited - self.judge_only_nodes
        all_responded = awaited and all(node in self.bidders.bids or node in self.reasons for node in awaited)
        if self.bidders.best_must_wait and not all_responded:  # A free node may have missed the announce.
            self._closes_at_ms = self._first_bid_ms + WAITING_WINDOW_MS
            self._announce_if_due(now_ms)
        if now_ms >= self._closes_at_ms or (all_responded and not self.counterbids_ms):
            self.state = AuctionState.AWARDING
            self._effects.append(Reached("bids", f"{len(self.bidders.bids)} received"))

    def _award_best_bids(self, now_ms: int) -> None:
        while self.open_awards < min(limits.OPEN_AWARDS_MAX, max(1, self.timeout_count)):
            rank = self.bidders.best(now_ms)
            if rank is None:
                break
            winner = self.bidders.ranking[rank]
            if now_ms < winner.held_until_ms:
                break
            if winner.bid.sender not in self.bidders.sellers.first and self.reopenings.is_needed(winner.cost):
                self._reopen_if_due(winner.cost, now_ms)
                break
            self._reopens_at_ms = None
            award = build_award(self.bidders, rank, self.slot)
            winner.due_ms = now_ms + (WAITING_WINDOW_MS if winner.is_queued else SILENT_MS)
            self.awarded.append(winner)
            self.last_slot = max(self.last_slot, award.terms.last_slot)
            self._effects.append(award)

    def _reopen_if_due(self, cost_to_beat: int, now_ms: int) -> None:
        """Reopen the bidding after a short wait, since a withdrawal can overtake the award that explains it."""
        if self._reopens_at_ms is None:
            self._reopens_at_ms = now_ms + REOPENING_DELAY_MS
        elif now_ms >= self._reopens_at_ms:
            self._reopens_at_ms = None
            self.reopenings.costs_to_beat.append(cost_to_beat)
            self._effects.append(ReopenBidding(cost_to_beat))
            self._gather(now_ms + REOPENED_MS)

    def _pass_over(self, entry: BidEntry, cause: str, reason: str) -> None:
        entry.is_passed_over = True
        self.last_failure = cause
        self._record_reason(entry.bid.sender, reason)
        code = reason if reason in Reason.__members__ else ""
        self._effects.append(Declined(entry.bid.sender, PASSED_OVER, clipped(cause), code))

    def _unsold_cause(self) -> str:
        if self.awarded:
            return f"no worker that was awarded the job started it: {self.last_failure}"
        named_nodes = self.bidders.sellers.only
        if named_nodes and named_nodes.isdisjoint(self.bidders.bids):
            return "no node bid" if self.reasons else "no node that may take the job answered"
        return "no bid is valid" if self.bidders.bids else "no node bid"

    def _unsold(self) -> Unsold:
        """Return the outcome with the reason of every node that declined, timed out or was rejected."""
        is_cancelled = self.end_cause is EndCause.CANCELLED
        cause = "cancelled" if is_cancelled else self._unsold_cause()
        bids = self.bidders.bids
        sellers = self.bidders.sellers
        rejected = {
            node: f"whose bid does not count: {entry.rejection}"
            for node, entry in bids.items()
            if entry.rejection and not entry.due_ms
        }
        rejected |= {node: "excluded by the buyer" for node in bids if not sellers.admit(node)}
        rejected |= {node: "excluded after a failed claim" for node in bids if node in sellers.failed}
        reasons = {**self.reasons, **rejected}
        declined = {node: Reason(decline.reason) for node, decline in self.declines.items()}
        cause, fix = why_unsold(cause, reasons, self.declines, cancelled=is_cancelled)
        codes = sorted(Reason.__members__.keys() & reasons.values())
        has_bid = not sellers.only.isdisjoint(bids) if sellers.only else bool(bids)
        if not is_cancelled and (self.awarded or not (self.reasons or has_bid)):
            codes.append(CauseCode.NO_RESPONSE)
        return Unsold(cause, declined, fix, self._is_overtaken, self._long_waits(), tuple(codes))


def initial_invitees(job: JobId, registry: JurorRegistry, slot: int) -> frozenset[NodeId]:
    """Return the registered nodes that the first announce invites to bid or decline."""
    active_nodes = (
        registration.key for registration in registry.places if registration.since <= slot <= registration.until
    )
    return frozenset(node for node in active_nodes if asked(job, node, 0, len(registry.places)))
