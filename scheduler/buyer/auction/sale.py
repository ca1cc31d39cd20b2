"""Runs an auction: feeds messages and chain state to its state machine, and carries out the resulting effects.

During the auction, the order is served only to a node that presents an award. Once the contract exists,
`contract/records.py` controls access.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import assert_never

import msgspec
import structlog
import trio
from msgspec.structs import replace

from ....protocol.contract.accounts import Contract, JurorRegistry, Purse, Terms
from ....protocol.contract.instructions import CancelAwards, Instruction
from ....protocol.contract.statements import award_message, job_id
from ....protocol.envelope.envelope import Signed, open_as
from ....protocol.envelope.gossip import trade_topic
from ....protocol.errors import CyxError, LocalError, Refusal, RemoteError
from ....protocol.evidence.ranking import asked, slow_download_ms
from ....protocol.job_kinds import traits
from ....protocol.limits.data import DOWNLOAD_POLL_S
from ....protocol.limits.deal import CHAIN_BACKOFF_S
from ....protocol.limits.shared import AMOUNT_MAX, GOSSIP_MESSAGE_MAX_BYTES, SLOT_MS
from ....protocol.limits.trade import CHAIN_REREAD_S, OPEN_AWARDS_MAX
from ....protocol.messages.deal import OrderAnswer, OrderRequest, Started
from ....protocol.messages.queue import QueueEntry
from ....protocol.messages.scripts import CredentialsRequest, ScriptCredentials
from ....protocol.messages.trade import Announce, Award, Bid, NoBid, Reason
from ....protocol.units import JobId, NodeId, base58
from ...contract.decline_text import counted, decline_text
from ...contract.events import Declined, JobEvent, Kept, Reached, Troubled, clipped
from ...contract.ignore_list import IgnoreList
from ...contract.market import MarketTopics
from ...contract.stage_facts import StageFacts
from ...contract.watcher import backoff
from ...wire.party import Party
from ...wire.protocols import ORDER, SCRIPT_CREDENTIALS, STARTED
from ...wire.supervision import plain_nursery, supervised
from ..queues import ask_queue
from .auction import Auction
from .bids import BidBook
from .declines import QUEUEING_REASONS, Declines
from .effects import PublishAnnounce, PublishAward, ReadPurse, ReopenBidding, Sold, Unsold, VoidAwards
from .patience import JobPatience
from .rules import AuctionRules
from .sellers import ANYBODY, Sellers

NUMBER_KEY = b"sale/number"
UNANSWERED_AFTER = 3  # The number of announces after which a job counts as unanswered.
AWARD_REPEAT_ANNOUNCES = 4  # Unanswered awards are published again once in this many announces.
log = structlog.get_logger()


@dataclass(slots=True)
class Sales:
    """The open auctions of one buyer, and the request handlers that they share."""

    party: Party
    market: MarketTopics
    rules: AuctionRules
    send: Callable[[JobId, Instruction], Awaitable[bool]] | None = None
    """Sends a transaction and returns whether it was confirmed. Without it, awards are left to expire."""
    sales: dict[JobId, Sale] = field(default_factory=dict)
    ignored: IgnoreList = field(default_factory=IgnoreList)  # Workers that recently timed out or failed.
    release_mismatch: Callable[[], tuple[str, str] | None] | None = None
    """Returns a cause and a fix if nobody can bid because the network runs an incompatible release."""

    def start(self) -> None:
        self.party.wire.serve(ORDER, OrderRequest, self._serve_order)
        self.party.wire.serve(SCRIPT_CREDENTIALS, CredentialsRequest, self._serve_credentials)
        self.party.wire.serve(STARTED, Started, self._on_started)

    def is_unanswered(self) -> bool:
        """Return whether any job has been announced several times without a bid or a decline."""
        return any(sale.is_unanswered for sale in self.sales.values())

    def record_upload(self, job: JobId, node: NodeId, size: int) -> None:
        """Record that a node has downloaded a chunk of a job's data."""
        if (sale := self.sales.get(job)) is not None:
            sale.record_upload(node)
            sale.on_upload(node, size)

    async def next_number(self) -> int:
        """Allocate an unused contract number, and store it durably before returning it."""
        purse = await self.party.ledger.purse(self.party.me)
        with self.party.journal.exclusive():
            last_number = int.from_bytes(self.party.journal.get(NUMBER_KEY) or b"", "big")
            number = 1 + max(last_number, 0 if purse is None else purse.newest_number)
            self.party.journal.put(NUMBER_KEY, number.to_bytes(8, "big"))
        return number

    async def _serve_order(self, request: Signed[OrderRequest]) -> OrderAnswer:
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
        return OrderAnswer(sale.order, sale.attached_blobs)

    async def _serve_credentials(self, request: Signed[CredentialsRequest]) -> ScriptCredentials:
        sale = self.sales.get(JobId(request.message.job))
        if sale is None or sale.credentials is None or request.sender not in sale.admitted:
            raise Refusal("this node is not offering you this script, or no longer", peer=request.sender)
        if request.message.pauses:
            sale.on_pause_rules(request.message.pauses)
        return sale.credentials

    async def _on_started(self, signed: Signed[Started]) -> None:
        """Handle a worker's report that it has started, by reading the chain immediately."""
        sale = self.sales.get(JobId(signed.message.job))
        if sale is not None and signed.sender in sale.admitted:
            sale.started[signed.sender] = signed.message.transaction
            sale.poll_requested.set()
            sale.start_reported.set()


@dataclass(slots=True)
class Sale:
    """The auction of one contract. It fills in the repetition, timestamp and addresses of `announce`."""

    sales: Sales
    announce: Announce
    order: bytes
    on_event: Callable[[JobEvent], None]
    sellers: Sellers = ANYBODY
    on_upload: Callable[[NodeId, int], None] = lambda node, size: None  # Called with the size of each sent chunk.
    patience: JobPatience = field(default_factory=JobPatience)
    backlogs_ms: Mapping[NodeId, int] = field(default_factory=dict)  # see `BidBook`
    on_download: Callable[[QueueEntry], None] = lambda entry: None  # Called with the hub download that is furthest.
    judge_only_nodes: frozenset[NodeId] = frozenset()  # They never respond, so the bidding does not wait for them.
    known_sellers: frozenset[NodeId] = frozenset()  # The nodes to wait for in a pool that has no registry.
    attached_blobs: tuple[bytes, ...] = ()  # see `OrderAnswer.blobs`
    credentials: ScriptCredentials | None = field(default=None, repr=False)  # What a script's winners also get.
    on_pause_rules: Callable[[str], None] = lambda pauses: None  # Called with the occasions on which a winner pauses.
    is_cancelled: Callable[[], bool] = lambda: False  # It is asked before each decision.
    admitted: set[NodeId] = field(default_factory=set)  # Winners that may fetch the order and its data.
    started: dict[NodeId, str] = field(default_factory=dict)  # The start transaction that each winner reported.
    start_reported: trio.Event = field(default_factory=trio.Event)
    poll_requested: trio.Event = field(default_factory=trio.Event)
    _auction: Auction = field(init=False)
    _changed: trio.Event = field(default_factory=trio.Event)
    _signed_announce: bytes = b""
    _latest_announce: Announce = field(init=False)
    _awards: dict[tuple[NodeId, Terms], tuple[bytes, Bid]] = field(default_factory=dict)
    """Each award with its bid. A node that bids again has several."""
    _gossiped_awards: dict[NodeId, bytes] = field(default_factory=dict)  # The latest of each winner.

    @property
    def job(self) -> JobId:
        return job_id(self.party.me, self.announce.number)

    @property
    def party(self) -> Party:
        return self.sales.party

    @property
    def is_unanswered(self) -> bool:
        if self.job not in self.sales.sales:
            return False
        auction = self._auction
        return auction.announced >= UNANSWERED_AFTER and not (
            auction.has_candidates or auction.winners.entries or auction.declines.latest
        )

    @property
    def busy_nodes(self) -> dict[NodeId, Reason]:
        """The nodes that cannot take the job yet and why, if the running auction has no bid and waits for them."""
        if self.job not in self.sales.sales or self._auction.has_candidates:
            return {}
        declines = self._auction.declines.latest.items()
        return {node: decline.reason for node, decline in declines if decline.reason in QUEUEING_REASONS}

    async def run(self) -> Sold | Unsold:
        """Run the auction until a worker starts or all awards are void.

        The escrow balance must already cover the job.
        """
        pool = self.announce.pool
        ignore_list = self.sales.ignored
        auction = self._auction = await self._new_auction()
        self.sales.sales[self.job] = self
        try:
            async with self.sales.market.subscribe(pool, self.on_response), plain_nursery() as nursery:
                nursery.start_soon(self._watch_chain)
                if slow_download_ms(self.announce):
                    nursery.start_soon(self._watch_downloads)
                outcome = await self._drive(auction, nursery)
                if isinstance(outcome, Contract) and not traits(self.announce.kind).is_interactive:
                    await self._wait_for_start_report(outcome.worker)
                nursery.cancel_scope.cancel()
        finally:
            self.sales.sales.pop(self.job, None)
        for node in auction.winners.timed_out:
            ignore_list.record_failure(node, self._now_ms())
        if isinstance(outcome, Unsold):
            if self.sales.release_mismatch and not auction.is_cancelled and (mismatch := self.sales.release_mismatch()):
                cause, fix = mismatch
                return Unsold(cause, fix=fix)
            return outcome
        if (awarded := self._awards.get((outcome.worker, outcome.terms))) is None:
            raise LocalError("another job already used this number", field="number", fix="use the next number")
        ignore_list.record_success(outcome.worker)
        award, bid = awarded
        return Sold(outcome, award, self.started.get(outcome.worker, ""), bid.queue)

    async def _new_auction(self) -> Auction:
        ledger = self.party.ledger
        rules = self.sales.rules
        slot = await ledger.slot()
        registry = await ledger.roll(self.announce.pool)
        config = await ledger.config()
        if ledger.slot_ms < SLOT_MS:
            self.announce = replace(self.announce, slot_ms=ledger.slot_ms)
        announce = self.announce
        invited_nodes = frozenset(filter(self.sellers.is_wanted, _initial_invitees(self.job, registry, slot)))
        invited_nodes = invited_nodes or frozenset(filter(self.sellers.is_wanted, self.known_sellers))
        invited_nodes -= {self.party.me}
        bidders = BidBook(
            self.job,
            announce,
            config,
            self.sellers,
            winner_rule=rules.winner_rule(announce),
            may_queue=rules.queues(announce.kind),
            backlogs_ms=self.backlogs_ms,
            opened_ms=self._now_ms(),
        )
        bidding = rules.bidding(announce, self.sellers, registry, invited_nodes - self.judge_only_nodes)
        return Auction(bidders, bidding, self.patience, slot, Declines(invited_nodes))

    async def _wait_for_start_report(self, worker: NodeId) -> None:
        """Wait briefly for the worker to report its start transaction, which the receipt includes."""
        with trio.move_on_after(CHAIN_REREAD_S):
            while worker not in self.started:
                self.start_reported = trio.Event()
                await self.start_reported.wait()

    def notice_cancellation(self) -> None:
        """Act on `is_cancelled` now. `run` returns once all awards are void, or with Sold if a worker started first."""
        self.sales.sales.pop(self.job, None)
        self._changed.set()

    def admit(self, node: NodeId) -> None:
        """Grant a node that has presented its award access to the order and its data."""
        self.admitted.add(node)
        self._auction.winners.on_order_fetched(node, self._now_ms())
        self._changed.set()

    def record_upload(self, node: NodeId) -> None:
        self._auction.winners.record_upload(node, self._now_ms())

    # inputs ---------------------------------------------------------------------------------------------------------

    def _now_ms(self) -> int:
        return self.party.wire.clock.monotonic_ms()

    def on_response(self, signed: Signed[msgspec.Struct]) -> None:
        """Pass a bid, a decline or another job's award to the auction."""
        message = signed.message
        if isinstance(message, Bid) and message.job == self.job:
            self._auction.on_bid(Signed(signed.sender, message, signed.raw), self._now_ms())
        elif isinstance(message, NoBid) and message.job == self.job:
            self._auction.on_decline(signed.sender, message)
        elif isinstance(message, Award) and message.job != self.job:
            self._auction.on_other_award(NodeId(message.worker), self._now_ms())
        else:
            return
        self._changed.set()

    async def _watch_chain(self) -> None:
        """Poll the chain every second, and immediately when a worker reports its start."""
        ledger = self.party.ledger
        while True:
            try:
                # The escrow account also reveals a start. Read the contract last, so that its absence holds for `slot`.
                purse = await ledger.purse(self.party.me)
                slot = await ledger.slot()
                newest = 0 if purse is None else purse.newest_number
                should_read = newest >= self.announce.number or slot > self._auction.winners.last_slot
                contract = await ledger.contract(self.job) if self._awards and should_read else None
            except CyxError as error:
                self.on_event(Troubled(clipped(f"the chain is unreachable: {error}")))
            else:
                is_used = purse is not None and bool(purse.has_used(self.announce.number))
                self._auction.on_chain_state(slot, contract, newest, is_used=is_used)
                self._changed.set()
            with trio.move_on_after(max(CHAIN_REREAD_S, ledger.poll_s)):
                await self.poll_requested.wait()
            self.poll_requested = trio.Event()

    async def _watch_downloads(self) -> None:
        """Poll the winners that download the weights before they start the contract."""
        while True:
            await trio.sleep(DOWNLOAD_POLL_S)
            downloads = []
            for node in self._auction.winners.downloading[-OPEN_AWARDS_MAX:]:
                queue = await ask_queue(self.party.wire, node, self.job)
                if queue is not None and queue.entries and queue.entries[0].state == "downloading":
                    downloads.append(queue.entries[0])
                    self._auction.winners.record_download(node, queue.entries[0].downloaded_bytes, self._now_ms())
            if downloads:
                self.on_download(max(downloads, key=lambda entry: entry.downloaded_bytes))

    # effects --------------------------------------------------------------------------------------------------------

    async def _drive(self, auction: Auction, nursery: trio.Nursery) -> Contract | Unsold:
        start = partial(nursery.start_soon, supervised, self.job)
        while True:
            self._changed = trio.Event()
            if self.is_cancelled():
                auction.cancel()
            bidders = auction.bidders
            sellers = self.sellers.among(self.party.wire.members, bidders.bids)
            failed_nodes = self.sales.ignored.nodes(self._now_ms())
            bidders.sellers, bidders.shunned = self.sales.rules.after_failures(sellers, failed_nodes)
            now_ms = self._now_ms()  # A deadline that passes from here on wakes the loop at once.
            for effect in auction.advance(now_ms):
                match effect:
                    case PublishAnnounce(repetition):
                        start(self._publish_announce, repetition)
                        if repetition % AWARD_REPEAT_ANNOUNCES == 1 and auction.winners.timed_out:
                            start(self._repeat_awards)
                    case ReopenBidding(cost_to_beat):
                        start(self._reopen_bidding, cost_to_beat)
                    case ReadPurse(node):
                        start(self._read_purse, node)
                    case PublishAward():
                        start(self._publish_award, effect)
                    case VoidAwards():
                        start(self._void_awards)
                    case Reached() | Declined():
                        self.on_event(effect)
                    case _:
                        assert_never(effect)
            if auction.outcome is not None:
                return auction.outcome
            with trio.move_on_after(max(0, auction.next_wake_ms(now_ms) - self._now_ms()) / 1_000):
                await self._changed.wait()

    async def _publish_announce(self, repetition: int) -> None:
        wire = self.party.wire
        now_ms = wire.clock.unix_ms()
        addresses = wire.transport.addresses()
        announce = replace(self.announce, repetition=min(255, repetition), sent_at_ms=now_ms, addresses=addresses)
        self._latest_announce = announce
        self._signed_announce = wire.seal(announce)
        await wire.post(trade_topic(announce.pool), self._signed_announce)
        if not repetition:
            self.on_event(Reached("announced", "to all nodes that can run it"))
        elif not repetition & (repetition + 1):  # Report only repetitions 1, 3, 7, 15 and so on.
            declines = self._auction.declines.latest.values()
            labels = Counter(decline_text(decline.reason.name).label for decline in declines)
            declined = "".join(f"; {counted(count, label)}" for label, count in labels.most_common(3))
            self.on_event(Reached("announced", f"{repetition + 1} times, to a growing set of nodes{declined}"))

    async def _reopen_bidding(self, cost_to_beat: int) -> None:
        """Publish the latest repetition again with the cost to beat, which invites no further random nodes."""
        wire = self.party.wire
        sent_at_ms = max(wire.clock.unix_ms(), self._latest_announce.sent_at_ms + 1)
        announce = replace(self._latest_announce, sent_at_ms=sent_at_ms, cost_to_beat=min(AMOUNT_MAX, cost_to_beat))
        await wire.publish(trade_topic(announce.pool), announce)

    async def _repeat_awards(self) -> None:
        """Publish the awards of silent winners again, because gossip can be lost and no other bid is left."""
        latest_awards = self._gossiped_awards
        for worker in self._auction.winners.timed_out[:OPEN_AWARDS_MAX]:
            if worker in latest_awards and worker not in self.admitted and self._auction.bidders.sellers.admit(worker):
                await self.party.wire.post(trade_topic(self.announce.pool), latest_awards[worker])

    async def _void_awards(self) -> None:
        """Cancel the awards on the chain. If a winner has started, this fails and `_watch_chain` finds the contract."""
        for delay_s in backoff(CHAIN_BACKOFF_S):
            if self.sales.send is not None and await self.sales.send(self.job, CancelAwards(self.announce.number)):
                self._auction.voided()
                self._changed.set()
            self.poll_requested.set()
            if not (self._auction.bidders.may_queue or slow_download_ms(self.announce)):  # Other awards expire soon.
                return
            await trio.sleep(delay_s)

    async def _read_purse(self, node: NodeId) -> None:
        purse: Purse | None = None
        with suppress(CyxError):  # `_watch_chain` reports an unreachable chain.
            purse = await self.party.ledger.purse(node)
        self._auction.on_purse(node, purse, self._now_ms())
        self._changed.set()

    async def _publish_award(self, award: PublishAward) -> None:
        wire = self.party.wire
        terms = award.terms
        message = award_message(wire.genesis, self.party.ledger.program, wire.me, award.worker, terms)
        award_record = Award(
            job=self.job,
            announce=self._signed_announce,
            worker=award.worker,
            turn=award.turn,
            last_slot=terms.last_slot,
            signature=wire.key.sign(message),
            bids=tuple(bid.raw for bid in award.bids),
        )
        raw = wire.seal(award_record)
        self._awards[award.worker, terms] = raw, award.bids[award.turn].message
        facts = StageFacts(worker=base58(award.worker))
        self.on_event(Reached("awarded", clipped(f"{facts.worker[:8]}: {award.why}"), facts=facts))
        self.on_event(Kept("award", raw))
        if not self._auction.bidding.gossips_all_bids:
            raw = wire.seal(replace(award_record, turn=0, bids=(award.bids[award.turn].raw,)))
        self._gossiped_awards[award.worker] = raw
        for other_sale in self.sales.sales.values():  # Gossip does not return a message to its sender.
            if other_sale is not self:
                other_sale._auction.on_other_award(award.worker, self._now_ms())
        await wire.post(trade_topic(self.announce.pool), raw)


def _initial_invitees(job: JobId, registry: JurorRegistry, slot: int) -> frozenset[NodeId]:
    """Return the registered nodes that the first announce invites to bid or decline."""
    active_nodes = (
        registration.key for registration in registry.places if registration.since <= slot <= registration.until
    )
    return frozenset(node for node in active_nodes if asked(job, node, 0, len(registry.places)))
