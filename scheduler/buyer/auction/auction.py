"""A sale as its buyer decides it. Pure: time, slots and what the chain shows are told; `go_on` says what follows.

Rule 1: the job is announced every second while nobody is left to hope for, UNSOLD_AFTER_S at most, and for a few
seconds only when nodes decline it for reasons that waiting does not change (`declines.py`).
Rule 2: BIDS_WINDOW_S after the first bid, or once all have answered whom the first announce asks, the best one is
awarded whose purse shows the record that it claims, and stake enough. What the chain does not show is looked for again,
and nobody waits for it.
Rule 3: the next in the ranking is awarded when a winner declines, has not asked for the order in SILENT_WINNER_S, or
has not started in the time that its trial may take, counted from our last upload to it. All awards are for one number,
so the first start counts. A winner that was busy may bid again.
Rule 4: as many are tried at once as have kept us waiting, up to AWARDS_AT_ONCE_MAX.
Rule 5: a sale ends with a contract, or when no award can lead to one any more: no job is ever bought twice. Awards that
are still valid at the end are cancelled on the chain; if that fails, the sale waits until they expire.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, field

from ....protocol.contract.accounts import Contract, JurorRegistry, Purse, Terms
from ....protocol.envelope.envelope import Signed
from ....protocol.evidence.ranking import asked, slow_upload_ms, terms_of, trial_ms
from ....protocol.limits import trade as limits
from ....protocol.messages.trade import Bid, NoBid, Reason
from ....protocol.units import JobId, NodeId, format_cyx
from ...contract.decline_text import PASSED_OVER, decline_text
from ...contract.events import Declined, Reached, clipped
from .bids import LOOK_AGAIN_MS, READ_PATIENCE_MS, BidBook, BidEntry
from .declines import patience_s, why_unsold

ANNOUNCE_MS = int(1_000 * limits.ANNOUNCE_INTERVAL_S)
UNSOLD_MS = int(1_000 * limits.UNSOLD_AFTER_S)
WINDOW_MS = int(1_000 * limits.BIDS_WINDOW_S)
SILENT_MS = int(1_000 * limits.SILENT_WINNER_S)
NUMBER_SPENT_LOOKS = 3
"""In a row that show our number used and no contract: our own `cancel_awards` has landed unconfirmed."""


@dataclass(frozen=True, slots=True)
class PublishAnnounce:
    repetition: int


@dataclass(frozen=True, slots=True)
class ReadPurse:
    node: NodeId


@dataclass(frozen=True, slots=True)
class PublishAward:
    """`bids` are those around the winner's place in the ranking, which is `turn` among them."""

    worker: NodeId
    turn: int
    terms: Terms
    bids: tuple[Signed[Bid], ...]
    why: str


@dataclass(frozen=True, slots=True)
class VoidAwards:
    """Use up the job's number on the chain, and call `voided` when that has landed."""


@dataclass(frozen=True, slots=True)
class Sold:
    """Somebody has bound itself on the chain to do the job."""

    contract: Contract
    award: bytes  # the Award's envelope, which `ranking.audit` explains without anything else
    transaction: str = ""  # that bound it, as it says


@dataclass(frozen=True, slots=True)
class Unsold:
    """Nobody does it, and nobody can any more: all awards are void. Nothing was paid."""

    why: str
    reasons: Mapping[NodeId, Reason] = field(default_factory=dict, compare=False)  # of the nodes that declined


Effect = PublishAnnounce | ReadPurse | PublishAward | VoidAwards | Reached | Declined


@dataclass(slots=True)
class Auction:
    """`ignored` are nodes whose bids do not count for now, since they let us wait before; `asked` those whom the first
    announce asks, as far as the chain tells."""

    bidders: BidBook
    slot: int
    opened_ms: int
    ignored: frozenset[NodeId] = frozenset()
    asked: frozenset[NodeId] = frozenset()
    unheard: dict[NodeId, Signed[Bid]] = field(default_factory=dict)  # bids of those who are ignored
    announced: int = 0
    announced_ms: float = -math.inf
    gather_until_ms: int | None = None
    """End of the window after a first bid; None while there is no bid, and when it is over."""
    awarded: list[BidEntry] = field(default_factory=list)
    reasons: dict[NodeId, str] = field(default_factory=dict)
    declines: dict[NodeId, NoBid] = field(default_factory=dict)  # the latest word of nodes that do not bid, or left
    passed: str = ""  # why the last winner was passed over
    last_slot: int = 0  # after which every award is void
    waited: int = 0  # winners that have kept us waiting for nothing
    spent_looks: int = 0
    cancelled: bool = False
    voiding: bool = False  # nobody is awarded any more
    outcome: Contract | Unsold | None = None
    _left_at: dict[NodeId, int] = field(default_factory=dict)  # how many announces were made when a winner declined
    _effects: list[Effect] = field(default_factory=list)

    @property
    def under_way(self) -> int:
        """Awards that may still lead to a start soon."""
        return sum(not one.over for one in self.awarded)

    @property
    def idlers(self) -> tuple[NodeId, ...]:
        """Winners that have only kept us waiting."""
        return tuple(one.bid.sender for one in self.awarded if one.idle)

    @property
    def hopeful(self) -> bool:
        return not (self.cancelled or self.voiding) and (self.under_way > 0 or self.bidders.hopeful)

    def next_wake_ms(self, now_ms: int) -> float:
        if self.outcome is not None:
            return math.inf
        due = [self.announced_ms + ANNOUNCE_MS, self._gives_up_ms(), self.gather_until_ms or 0]
        due += [one.due_ms for one in self.awarded if not one.over]
        for node, one in self.bidders.bids.items():
            due.append(one.looked_ms + (READ_PATIENCE_MS if node in self.bidders.reading else LOOK_AGAIN_MS))
        return min((at_ms for at_ms in due if at_ms > now_ms), default=math.inf)

    # what is told ---------------------------------------------------------------------------------------------------

    def hear_bid(self, bid: Signed[Bid], now_ms: int) -> None:
        if bid.sender in self.ignored:
            self._note(bid.sender, "ignored after a timeout on an earlier award")
            self.unheard[bid.sender] = bid
            return
        if self._was_busy(bid.sender):
            self.bidders.remove(bid.sender)
        is_first = self.gather_until_ms is None and not self.hopeful
        if self.bidders.add(bid):
            self.declines.pop(bid.sender, None)
            if is_first:
                self.gather_until_ms = now_ms + WINDOW_MS

    def _was_busy(self, node: NodeId) -> bool:
        """Whether it left its award for another job, and we have announced again since: then it may bid anew."""
        one = self.bidders.bids.get(node)
        left = one is not None and one.over and not one.idle and self.reasons.get(node) == Reason.BUSY.name
        return left and self.announced > self._left_at.get(node, self.announced)

    def hear_no_bid(self, node: NodeId, said: NoBid) -> None:
        """Why nobody bids; or a winner leaves."""
        reason = Reason(said.reason).name
        bidder = self.bidders.bids.get(node)
        if node in self.declines or node in self.asked or len(self.declines) < limits.BIDS_HEARD_MAX:
            self.declines[node] = said
        if bidder is None or not bidder.due_ms:
            self.bidders.remove(node)
            if self._note(node, reason):
                self._effects.append(Declined(node, reason, clipped(said.hint)))
        elif not bidder.over:
            self._left_at[node] = self.announced
            self._pass_over(bidder, f"it declined: {said.hint or decline_text(reason).label}", reason)

    def hand_out(self, node: NodeId, now_ms: int) -> None:
        """A winner has shown its award, and has the order."""
        one = self.bidders.bids.get(node)
        if one is not None and one.due_ms and not one.asked and (one.idle or not one.over):  # better late than never
            one.due_ms = now_ms + trial_ms(self.bidders.announce, one.bid.message)
            one.latest_ms = one.due_ms + slow_upload_ms(self.bidders.announce)
            one.asked = True
            one.over = False
            one.idle = False

    def see_upload(self, node: NodeId, now_ms: int) -> None:
        """A winner has taken a chunk of the data. The time that our line needs counts neither against it, nor as time
        in which nobody wanted the job."""
        one = self.bidders.bids.get(node)
        if one is not None and one.asked and not one.over:
            due_ms = min(one.latest_ms, now_ms + trial_ms(self.bidders.announce, one.bid.message))
            self.opened_ms = min(now_ms, self.opened_ms + due_ms - one.due_ms)
            one.due_ms = due_ms

    def see_purse(self, node: NodeId, purse: Purse | None, now_ms: int) -> None:
        """None: the chain shows no purse, or does not answer."""
        self.bidders.read(node, purse, now_ms)

    def see_chain(self, slot: int, contract: Contract | None, newest_number: int) -> None:
        """`newest_number` is that of our own purse."""
        self.slot = max(self.slot, slot)
        used = self.voiding and newest_number == self.bidders.announce.number
        self.spent_looks = self.spent_looks + 1 if used else 0
        self.outcome = self.outcome or contract
        if self.outcome is None and self.spent_looks >= NUMBER_SPENT_LOOKS:
            self.voided()

    def voided(self) -> None:
        """No award can lead to a contract any more."""
        if self.outcome is None:
            self._end("cancelled" if self.cancelled else self._why_nobody())

    def _note(self, node: NodeId, reason: str) -> bool:
        """Why it does not work for us; whether that is new."""
        before = self.reasons.get(node)
        if before is not None or len(self.reasons) < limits.BIDS_HEARD_MAX:
            self.reasons[node] = reason
        return self.reasons.get(node) != before

    # what follows ---------------------------------------------------------------------------------------------------

    def go_on(self, now_ms: int) -> list[Effect]:
        """All that is due by now, and nothing after the end."""
        if self.outcome is None:
            self._go_on(now_ms)
            effects = self._effects
            self._effects = []
            return effects
        return []

    def _go_on(self, now_ms: int) -> None:
        for node in self.unheard.keys() - self.ignored:
            self.hear_bid(self.unheard.pop(node), now_ms)
        for one in self.awarded:
            if not one.over and now_ms >= one.due_ms:
                why = "it fetched the order but did not start" if one.asked else "it did not fetch the order"
                self.waited = self.waited + 1
                one.idle = True
                self._pass_over(one, why, PASSED_OVER)
        if not self.cancelled and not self.voiding:
            self._look_and_award(now_ms)
        if self.hopeful:
            return
        if not self.cancelled and not self.voiding and now_ms < self._gives_up_ms():
            if now_ms >= self.announced_ms + ANNOUNCE_MS:
                self._effects.append(PublishAnnounce(self.announced))
                self.announced = self.announced + 1
                self.announced_ms = now_ms
        elif not self.awarded or self.slot > self.last_slot + limits.VOID_SLOTS:
            self.voided()
        elif not self.voiding:
            self.voiding = True
            self._effects.append(VoidAwards())

    def _gives_up_ms(self) -> int:
        """A bid that cannot win now may do so later: its node is ignored for a while, or its stake is in use."""
        bids = self.bidders.bids
        excluded = self.bidders.sellers.but
        if self.unheard or any((not one.due_ms or one.idle) and node not in excluded for node, one in bids.items()):
            return self.opened_ms + UNSOLD_MS
        declines = self.declines | dict.fromkeys(excluded & bids.keys(), NoBid(self.bidders.job, Reason.ORDER, ""))
        return self.opened_ms + int(1_000 * patience_s(declines, self.asked))

    def _look_and_award(self, now_ms: int) -> None:
        self._effects += map(ReadPurse, self.bidders.to_read(now_ms))
        if self.gather_until_ms is not None:
            all_heard = self.asked and all(node in self.bidders.bids or node in self.reasons for node in self.asked)
            if now_ms < self.gather_until_ms and not all_heard:
                return
            self.gather_until_ms = None
            self._effects.append(Reached("bids", f"{len(self.bidders.bids)} received"))
        while self.under_way < min(limits.AWARDS_AT_ONCE_MAX, max(1, self.waited)):
            place = self.bidders.best(now_ms)
            if place is None:
                break
            winner = self.bidders.ranking[place]
            award = self._award(place)
            winner.due_ms = now_ms + SILENT_MS
            self.awarded.append(winner)
            self.last_slot = max(self.last_slot, award.terms.last_slot)
            self._effects.append(award)

    def _award(self, place: int) -> PublishAward:
        """With the bids around it: BIDS_COUNTED_MAX of those that rank best, or the last ones before it."""
        ranking = self.bidders.ranking
        first = max(0, place + 1 - limits.BIDS_COUNTED_MAX)
        bid = ranking[place].bid
        counted = tuple(one.bid for one in ranking[first : first + limits.BIDS_COUNTED_MAX])
        terms = terms_of(self.bidders.announce, bid.message, self.slot)
        sellers = self.bidders.sellers
        left = "chosen by the buyer" if sellers.only or sellers.has_preference else "the best remaining"
        which = f"number {place + 1}, and {left}," if place else "the best"
        said = f"{format_cyx(terms.price)} CYX for {bid.message.work_ms / 1_000:.0f} s of work"
        why = f"{which} of {len(ranking)} bids: {said}" if len(ranking) > 1 else f"the only bid: {said}"
        return PublishAward(bid.sender, place - first, terms, counted, why)

    def _pass_over(self, one: BidEntry, why: str, reason: str) -> None:
        one.over = True
        self.passed = why
        self._note(one.bid.sender, reason)
        code = reason if reason in Reason.__members__ else ""
        self._effects.append(Declined(one.bid.sender, PASSED_OVER, clipped(why), code))

    def _why_nobody(self) -> str:
        if self.awarded:
            return f"no worker that was awarded the job started it: {self.passed}"
        return "no bid is valid" if self.bidders.bids else "no node bid"

    def _end(self, why: str) -> None:
        """With the reasons of all who said something, were passed over, or did not count."""
        bids = self.bidders.bids
        sellers = self.bidders.sellers
        doubted = {
            node: f"whose bid does not count: {one.against}"
            for node, one in bids.items()
            if one.against and not one.due_ms
        }
        doubted |= {node: "excluded by the buyer" for node in bids if not sellers.admit(node)}
        reasons = {**self.reasons, **doubted}
        declined = {node: Reason(said.reason) for node, said in self.declines.items()}
        self.outcome = Unsold(why_unsold(why, reasons, self.declines, cancelled=self.cancelled), declined)


def first_asked(job: JobId, roll: JurorRegistry, slot: int) -> frozenset[NodeId]:
    """Nodes of a pool that answer the first announce, by bid or reason."""
    present = (place.key for place in roll.places if place.since <= slot <= place.until)
    return frozenset(node for node in present if asked(job, node, 0, len(roll.places)))
