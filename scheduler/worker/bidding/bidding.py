"""The provider's side of an auction: answers a buyer's announce with a bid, or with the reason for declining.

A buyer repeats its announce every second, and each repetition invites more providers (`ranking.asked`). `Bidder`
decides whether and when to answer, and `quoter.py` supplies the price or the reason. A bid reserves nothing. Gossip may
lose it, so it is repeated with exponential backoff while the buyer keeps announcing.

A stranger gets a bid only for a slot that is free now. A member gets one for a place in the queue (`queue_bids.py`).

Anybody can announce, so the cost is bounded: a node reads at most CONCURRENT_PURSE_READS buyers' escrow balances
concurrently, and remembers JOBS_HEARD_MAX job ids (200 KB). An announce that is dropped comes again a second later.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Protocol

import msgspec
import structlog

from ....protocol.bounded_dict import BoundedDict
from ....protocol.contract.statements import job_id
from ....protocol.envelope.envelope import Signed
from ....protocol.envelope.gossip import trade_topic
from ....protocol.evidence.ranking import asked
from ....protocol.job_kinds import pool_traits, traits
from ....protocol.limits import trade as limits
from ....protocol.messages.trade import BUSY_REASONS, Announce, Bid, Decline, NoBid, Reason
from ....protocol.units import JobId, NodeId, base58
from ...contract.decline_text import decline_detail, decline_text
from ...wire.party import Party
from ...wire.supervision import supervised
from .bid_log import BidLog
from .chain_cache import ChainCache
from .leases import Group
from .quoter import OPERATOR_REASONS, OfferLookup, Quoter
from .quoting import Offer

log = structlog.get_logger()


@dataclass(slots=True)
class AnnounceState:
    """Our responses so far to the announces of one job."""

    first_ms: int
    has_bid: bool = False
    next_repetition: int = 0  # The first repetition of the announce that gets another bid.
    decline: NoBid | None = None  # The latest that we have sent.
    next_decline_repetition: int = 0
    model_prices: dict[bytes, int] = field(default_factory=dict)  # The first price quoted, by pool.

    @property
    def revision(self) -> int:
        """The `Bid.revision` of our next answer."""
        return 0 if self.decline is None else self.decline.revision + 1

    def record_decline(self, decline: NoBid) -> NoBid:
        """Return a decline with its revision."""
        self.decline = msgspec.structs.replace(decline, revision=self.revision)
        return self.decline


class QueueQuotes(Protocol):
    """Quotes places in this node's queue."""

    def admits(self, buyer: NodeId, announce: Announce) -> bool:
        """Return whether a job would wait for its turn."""

    async def quote(self, job: JobId, announce: Announce, buyer: NodeId) -> Bid | NoBid | None:
        """Return our response, or None if the buyer has no escrow account or the job is already queued."""


@dataclass(slots=True)
class Bidder:
    """Answers announces, and remembers what it has told each buyer.

    `offer` returns what a group of slots currently sells in a pool.
    """

    party: Party
    quoter: Quoter
    chain: ChainCache
    offer: OfferLookup
    queue: QueueQuotes | None = None  # None without a member list.
    on_own_bid: Callable[[Bid], None] = lambda bid: None  # Gossip does not return a message to its sender.
    private_pools: dict[bytes, Container[NodeId]] = field(default_factory=dict)
    """The pools of the models that are served on demand, each with the only buyers that may use it."""
    bid_log: BidLog = field(default_factory=BidLog)
    announces: BoundedDict[JobId, AnnounceState] = field(default_factory=lambda: BoundedDict(limits.JOBS_HEARD_MAX))
    _answering: set[JobId] = field(default_factory=set)
    _burst_until_ms: float = 0.0

    def decline_award(self, job: JobId, decline: Decline) -> NoBid:
        """Return the NoBid that declines an award. If the node was busy, it bids again as soon as a slot is free."""
        state = self.announces.setdefault(job, AnnounceState(self.now_ms()))
        if decline.reason in BUSY_REASONS:
            state.next_repetition = 1
        return state.record_decline(decline.for_job(job))

    def now_ms(self) -> int:
        return self.party.wire.clock.monotonic_ms()

    def sells_to(self, buyer: NodeId, announce: Announce) -> bool:
        """Return False for all but the conversations of its own buyers in a private pool."""
        buyers = self.private_pools.get(announce.pool)
        return buyers is None or (buyer in buyers and traits(announce.kind).is_interactive)

    def on_announce(self, announce: Signed[Announce]) -> None:
        """Respond to an announce in the background, unless we have just bid or too many responses are in progress."""
        job = job_id(announce.sender, announce.message.number)
        party = self.party
        state = self.announces.setdefault(job, AnnounceState(self.now_ms()))
        self.quoter.on_announce(job, announce.message)
        # Cap the repetition by the elapsed time, or a buyer could start high and make the whole pool respond.
        elapsed_s = (self.now_ms() - state.first_ms) / 1_000
        repetition = min(announce.message.repetition, round(elapsed_s / limits.ANNOUNCE_INTERVAL_S))
        has_room = len(self._answering) < limits.CONCURRENT_PURSE_READS
        if repetition >= state.next_repetition and job not in self._answering and has_room:
            self._answering.add(job)
            party.nursery.start_soon(supervised, job, self._answer, job, announce, state, repetition)

    async def _answer(self, job: JobId, announce: Signed[Announce], state: AnnounceState, repetition: int) -> None:
        try:
            await self._publish_response(job, announce, state, repetition)
        finally:
            self._answering.discard(job)

    async def _publish_response(
        self, job: JobId, signed: Signed[Announce], state: AnnounceState, repetition: int
    ) -> None:
        announce = signed.message
        buyer = signed.sender
        _, registry = await self.chain.registry(announce.pool)
        if not asked(job, self.party.me, repetition, len(registry.places)):
            return
        if self.queue is not None and self.queue.admits(buyer, announce):
            response = await self.queue.quote(job, announce, buyer)
            # A member's job waits for a busy or paused node only if it has heard why that node does not bid.
            is_decline_repeated = True
        elif pool_traits(announce.pool).needs_queue:
            return
        else:
            response = await self.quote(job, announce, buyer)
            is_decline_repeated = False
        if isinstance(response, Bid):
            await self.publish_bid(job, signed, response, repetition)
        elif response is not None and not state.next_repetition:  # After a bid, it would read as declining an award.
            self.bid_log.answered(job, buyer, response, self.party.wire.clock.unix_ms())
            decline = self._due_decline(buyer, response, state, repetition, is_repeated=is_decline_repeated)
            if decline is not None and asked(job, self.party.me, limits.REASONS_REPETITION, len(registry.places)):
                await self.party.wire.publish(trade_topic(announce.pool), decline)

    def _due_decline(
        self, buyer: NodeId, decline: NoBid, state: AnnounceState, repetition: int, *, is_repeated: bool
    ) -> NoBid | None:
        """Return the decline to send now. Only a repeated one is sent again: with backoff, or for a new reason."""
        if state.decline is None or (is_repeated and decline.reason != state.decline.reason):
            state.record_decline(decline)
            fix = decline_text(decline.reason.name).owner.format(name="NAME")
            write_log = log.warning if decline.reason in (*OPERATOR_REASONS, Reason.STAKE_IN_USE) else log.info
            write_log("no bid", job=base58(decline.job), peer=base58(buyer), cause=decline_detail(decline), fix=fix)
        elif not is_repeated or repetition < state.next_decline_repetition:
            return None
        state.next_decline_repetition = 2 * (repetition + 1)
        return state.decline

    async def publish_bid(self, job: JobId, signed: Signed[Announce], bid: Bid, repetition: int = 0) -> None:
        wire = self.party.wire
        state = self.announces.setdefault(job, AnnounceState(self.now_ms()))
        bid = msgspec.structs.replace(bid, revision=state.revision)
        state.has_bid = True
        state.next_repetition = 2 * (repetition + 1)
        self.bid_log.answered(job, signed.sender, bid, wire.clock.unix_ms())
        buyer = base58(signed.sender)
        log.info("bid", job=base58(job), peer=buyer, price=bid.price, work_ms=bid.work_ms, repetition=repetition)
        self.on_own_bid(bid)
        pool = signed.message.pool
        is_burst = self.now_ms() < self._burst_until_ms and self.chain.known_pool_size(pool) > limits.FIRST_ASKED
        self._burst_until_ms = self.now_ms() + 1_000 * limits.BID_BURST_S
        await wire.post(trade_topic(pool), wire.seal(bid), window_s=limits.BID_BATCH_S if is_burst else 0.0)

    def may_bid_first(self, job: JobId) -> bool:
        """Return whether we have heard of a job, have not bid for it, and are not answering its announce."""
        state = self.announces.get(job)
        return state is not None and not state.has_bid and job not in self._answering

    async def draft(self, job: JobId, announce: Announce, buyer: NodeId) -> Bid | None:
        """Return our probable bid, at the model price that the job's auction has fixed."""
        return await self.quoter.draft(job, announce, buyer, partial(self._offer_for, job))

    async def quote(self, job: JobId, announce: Announce, buyer: NodeId) -> Bid | NoBid | None:
        """Return our response, at the model price that the job's auction has fixed. None means no escrow account."""
        return await self.quoter.quote(job, announce, buyer, partial(self._offer_for, job))

    def _offer_for(self, job: JobId, pool: bytes, group: Group) -> Offer:
        """Return the current offer, with a model's price fixed for the duration of the job's auction.

        That price follows the measured throughput, so any response between bid and award could make the bid expire.
        """
        offer = self.offer(pool, group)
        state = self.announces.get(job)
        if offer.model is None or state is None or self.now_ms() - state.first_ms > 1_000 * limits.UNSOLD_AFTER_S:
            return offer
        price = state.model_prices.setdefault(pool, offer.model.price)
        return replace(offer, model=msgspec.structs.replace(offer.model, price=price))
