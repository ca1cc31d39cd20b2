"""A sale at work: carries out what the buyer's machine decides, and tells it what is heard and what the chain shows.

The order is handed out only to who shows an award. Once there is a contract, the chain says who may have it
(`contract/records.py`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import assert_never

import msgspec
import structlog
import trio
from msgspec.structs import replace

from ....protocol.contract.accounts import Contract, Purse, Terms
from ....protocol.contract.instructions import CancelAwards, Instruction
from ....protocol.contract.statements import award_message, job_id
from ....protocol.envelope.envelope import Signed, open_as
from ....protocol.envelope.gossip import trade_topic
from ....protocol.errors import CyxError, LocalError, Refusal, RemoteError
from ....protocol.limits.shared import GOSSIP_MESSAGE_MAX_BYTES, SLOT_MS
from ....protocol.limits.trade import LOOK_AGAIN_S
from ....protocol.messages.deal import OrderAnswer, OrderRequest, Started
from ....protocol.messages.trade import Announce, Award, Bid, NoBid, Reason
from ....protocol.units import JobId, NodeId, base58
from ...contract.decline_text import counted, decline_text
from ...contract.events import Declined, JobEvent, Kept, Reached, Troubled, clipped
from ...contract.ignore_list import IgnoreList
from ...contract.market import MarketTopics
from ...wire.party import Party
from ...wire.protocols import ORDER, STARTED
from ...wire.supervision import plain_nursery, supervised
from .auction import Auction, PublishAnnounce, PublishAward, ReadPurse, Sold, Unsold, VoidAwards, first_asked
from .bids import BidBook
from .sellers import ANYBODY, Sellers

NUMBER_KEY = b"sale/number"
UNANSWERED_AFTER = 3  # announces
log = structlog.get_logger()


@dataclass(slots=True)
class Sales:
    """What all sales of one buyer share. `sales` are those that are open."""

    party: Party
    market: MarketTopics
    send: Callable[[JobId, Instruction], Awaitable[bool]] | None = None
    """Sends a transaction and tells whether it has landed. Without it, awards are left to expire."""
    sales: dict[JobId, Sale] = field(default_factory=dict)
    ignored: IgnoreList = field(default_factory=IgnoreList)  # workers that let us wait

    def start(self) -> None:
        self.party.wire.serve(ORDER, OrderRequest, self._hand_out)
        self.party.wire.serve(STARTED, Started, self._hear_start)

    def is_unanswered(self) -> bool:
        """Whether a job has been announced several times, and no node has bid or declined."""
        return any(sale.is_unanswered for sale in self.sales.values())

    def see_upload(self, job: JobId, node: NodeId, size: int) -> None:
        """A node has taken a chunk of a job's data."""
        if (sale := self.sales.get(job)) is not None:
            sale.see_upload(node)
            sale.on_upload(node, size)

    async def next_number(self) -> int:
        """A job number that was never given out: what this returns is on disk."""
        purse = await self.party.ledger.purse(self.party.me)
        with self.party.journal.exclusive():
            kept = int.from_bytes(self.party.journal.get(NUMBER_KEY) or b"", "big")
            number = 1 + max(kept, 0 if purse is None else purse.newest_number)
            self.party.journal.put(NUMBER_KEY, number.to_bytes(8, "big"))
        return number

    async def _hand_out(self, request: Signed[OrderRequest]) -> OrderAnswer:
        job = JobId(request.message.job)
        node = request.sender
        sale = self.sales.get(job)
        if sale is None:
            raise Refusal("this node is not offering this order, or no longer", peer=node)
        try:
            award = open_as(request.message.award, self.party.wire.genesis, Award, max_bytes=GOSSIP_MESSAGE_MAX_BYTES)
        except RemoteError as error:
            raise Refusal(f"invalid award: {error}", peer=node) from None
        if award.sender != self.party.me or (award.message.job, award.message.worker) != (job, node):
            raise Refusal("the award was not issued by this buyer, or is for another worker or job", peer=node)
        sale.admit(node)
        log.info("order sent to worker", job=base58(job), peer=base58(node))
        return OrderAnswer(order=sale.order)

    async def _hear_start(self, said: Signed[Started]) -> None:
        """A reason to look at the chain at once."""
        sale = self.sales.get(JobId(said.message.job))
        if sale is not None and said.sender in sale.admitted:
            sale.started[said.sender] = said.message.transaction
            sale.look.set()
            sale.told.set()


@dataclass(slots=True)
class Sale:
    """One job that looks for a worker. Of `announce` the repetition, date and addresses are filled in here."""

    sales: Sales
    announce: Announce
    order: bytes
    tell: Callable[[JobEvent], None]
    sellers: Sellers = ANYBODY
    on_upload: Callable[[NodeId, int], None] = lambda node, size: None  # gets the bytes of each chunk that is sent
    admitted: set[NodeId] = field(default_factory=set)  # who has shown an award, and may have order and data
    started: dict[NodeId, str] = field(default_factory=dict)  # who says so, and by which transaction
    told: trio.Event = field(default_factory=trio.Event)  # set when somebody says so
    look: trio.Event = field(default_factory=trio.Event)  # set when the chain should be looked at
    _buyer: Auction = field(init=False)
    _changed: trio.Event = field(default_factory=trio.Event)
    _announced: bytes = b""
    _cancelled: bool = False
    _awards: dict[tuple[NodeId, Terms], bytes] = field(default_factory=dict)  # a node that bids again has several

    @property
    def job(self) -> JobId:
        return job_id(self.party.me, self.announce.number)

    @property
    def party(self) -> Party:
        return self.sales.party

    @property
    def is_unanswered(self) -> bool:
        buyer = self._buyer
        return buyer.announced >= UNANSWERED_AFTER and not (buyer.hopeful or buyer.awarded or buyer.declines)

    async def run(self) -> Sold | Unsold:
        """Until somebody has started, or nobody can any more. The purse covers the job."""
        pool = self.announce.pool
        ignored = self.sales.ignored
        slot = await self.party.ledger.slot()
        roll = await self.party.ledger.roll(pool)
        config = await self.party.ledger.config()
        if (slot_ms := self.party.ledger.slot_ms) < SLOT_MS:
            self.announce = replace(self.announce, slot_ms=slot_ms)
        first = first_asked(self.job, roll, slot)
        bidders = BidBook(self.job, self.announce, config, self.sellers)
        buyer = self._buyer = Auction(bidders, slot, self._now_ms(), asked=first - {self.party.me})
        self.sales.sales[self.job] = self
        try:
            async with self.sales.market.attend(pool, self._hear), plain_nursery() as nursery:
                nursery.start_soon(self._watch_chain)
                outcome = await self._go_on(buyer, nursery)
                if isinstance(outcome, Contract) and self.announce.kind != "converse":
                    await self._hear_of_start(outcome.worker)
                nursery.cancel_scope.cancel()
        finally:
            self.sales.sales.pop(self.job, None)
        for idler in buyer.idlers:
            ignored.came_to_nothing(idler, self._now_ms())
        if isinstance(outcome, Unsold):
            return outcome
        if (award := self._awards.get((outcome.worker, outcome.terms))) is None:
            raise LocalError("another job already used this number", field="number", fix="use the next number")
        ignored.went_well(outcome.worker)
        return Sold(outcome, award, self.started.get(outcome.worker, ""))

    async def _hear_of_start(self, worker: NodeId) -> None:
        """The chain may have told us first; the receipt names the transaction, too."""
        with trio.move_on_after(LOOK_AGAIN_S):
            while worker not in self.started:
                self.told = trio.Event()
                await self.told.wait()

    def cancel(self) -> None:
        """Buy no more. `run` returns as soon as no award can lead to a start, or with a `Sold` when somebody was
        quicker."""
        self._cancelled = True
        self.sales.sales.pop(self.job, None)
        self._changed.set()

    def admit(self, node: NodeId) -> None:
        """It has shown an award, and is served."""
        self.admitted.add(node)
        self._buyer.hand_out(node, self._now_ms())
        self._changed.set()

    def see_upload(self, node: NodeId) -> None:
        self._buyer.see_upload(node, self._now_ms())

    # what is heard --------------------------------------------------------------------------------------------------

    def _now_ms(self) -> int:
        return self.party.wire.clock.monotonic_ms()

    def _hear(self, signed: Signed[msgspec.Struct]) -> None:
        message = signed.message
        if isinstance(message, Bid) and message.job == self.job:
            self._buyer.hear_bid(Signed(signed.sender, message, signed.raw), self._now_ms())
        elif isinstance(message, NoBid) and message.job == self.job:
            self._buyer.hear_no_bid(signed.sender, message)
        else:
            return
        self._changed.set()

    async def _watch_chain(self) -> None:
        """Every second, and at once when a worker says that it has started."""
        ledger = self.party.ledger
        while True:
            try:
                # The purse shows a start too. The contract is read last, so that its absence holds for this slot.
                purse, slot = await ledger.purse(self.party.me), await ledger.slot()
                newest = 0 if purse is None else purse.newest_number
                matters = newest >= self.announce.number or slot > self._buyer.last_slot
                contract = await ledger.contract(self.job) if self._awards and matters else None
            except CyxError as error:
                self.tell(Troubled(clipped(f"the chain is unreachable: {error}")))
            else:
                self._buyer.see_chain(slot, contract, newest)
                self._changed.set()
            with trio.move_on_after(max(LOOK_AGAIN_S, ledger.poll_s)):
                await self.look.wait()
            self.look = trio.Event()

    # what follows ---------------------------------------------------------------------------------------------------

    async def _go_on(self, buyer: Auction, nursery: trio.Nursery) -> Contract | Unsold:
        start = partial(nursery.start_soon, supervised, self.job)
        while True:
            self._changed, buyer.cancelled = trio.Event(), self._cancelled
            buyer.ignored = self.sales.ignored.nodes(self._now_ms()) - self.sellers.last  # they rank last instead
            for effect in buyer.go_on(self._now_ms()):
                match effect:
                    case PublishAnnounce(repetition):
                        start(self._publish_announce, repetition)
                    case ReadPurse(node):
                        start(self._read_purse, node)
                    case PublishAward():
                        start(self._publish_award, effect)
                    case VoidAwards():
                        start(self._void_awards)
                    case Reached() | Declined():
                        self.tell(effect)
                    case _:
                        assert_never(effect)
            if buyer.outcome is not None:
                return buyer.outcome
            with trio.move_on_after((buyer.next_wake_ms(self._now_ms()) - self._now_ms()) / 1_000):
                await self._changed.wait()

    async def _publish_announce(self, repetition: int) -> None:
        wire = self.party.wire
        now_ms = wire.clock.unix_ms()
        addresses = wire.transport.addresses()
        again = replace(self.announce, repetition=min(255, repetition), sent_at_ms=now_ms, addresses=addresses)
        self._announced = wire.seal(again)
        await wire.post(trade_topic(again.pool), self._announced)
        if not repetition:
            self.tell(Reached("announced", "to all nodes in the job's pool"))
        elif not repetition & (repetition + 1):  # after 1, 3, 7, 15 …: nobody reads a line a second
            declines = self._buyer.declines.values()
            labels = Counter(decline_text(Reason(one.reason).name, one.hint).label for one in declines)
            declined = "".join(f"; {counted(count, label)}" for label, count in labels.most_common(3))
            self.tell(Reached("announced", f"{repetition + 1} times, to a growing set of nodes{declined}"))

    async def _void_awards(self) -> None:
        """The chain refuses if a winner has started after all, and `_watch_chain` then finds its contract."""
        if self.sales.send is not None and await self.sales.send(self.job, CancelAwards(self.announce.number)):
            self._buyer.voided()
            self._changed.set()
        self.look.set()

    async def _read_purse(self, node: NodeId) -> None:
        purse: Purse | None = None
        with suppress(CyxError):  # `_watch_chain` says why
            purse = await self.party.ledger.purse(node)
        self._buyer.see_purse(node, purse, self._now_ms())
        self._changed.set()

    async def _publish_award(self, award: PublishAward) -> None:
        wire = self.party.wire
        terms = award.terms
        message = award_message(wire.genesis, self.party.ledger.program, wire.me, award.worker, terms)
        said = Award(
            job=self.job, announce=self._announced, worker=award.worker, turn=award.turn, last_slot=terms.last_slot,
            signature=wire.key.sign(message), bids=tuple(bid.raw for bid in award.bids),
        )  # fmt: skip
        raw = wire.seal(said)
        self._awards[award.worker, terms] = raw
        self.tell(Reached("awarded", clipped(f"{base58(award.worker)[:8]}: {award.why}")))
        self.tell(Kept("award", raw))
        await wire.post(trade_topic(self.announce.pool), raw)
