"""The provider's side of an auction: answers a buyer's announce with a bid, or once with the reason for declining.

A buyer repeats its announce every second, and each repetition invites more providers (`ranking.asked`). `Bidder`
decides whether and when to answer, and `quoter.py` supplies the price or the reason. A bid reserves nothing. Gossip may
lose it, so it is repeated with exponential backoff while the buyer keeps announcing.

Anybody can announce, so the cost is bounded: a node reads at most CONCURRENT_PURSE_READS buyers' escrow balances
concurrently, and remembers JOBS_HEARD_MAX job ids (200 KB). An announce that is dropped comes again a second later.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container
from dataclasses import dataclass, field, replace
from functools import partial

import msgspec
import structlog

from ....protocol.bounded_dict import BoundedDict
from ....protocol.causes import shortened
from ....protocol.contract.statements import job_id
from ....protocol.envelope.envelope import Signed
from ....protocol.envelope.gossip import trade_topic
from ....protocol.evidence.ranking import asked
from ....protocol.job_kinds import pool_traits, traits
from ....protocol.limits import trade as limits
from ....protocol.messages.trade import BUSY_REASONS, Announce, Bid, NoBid, Reason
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
    refused: bool = False
    next_repetition: int = 0  # The first repetition of the announce that gets another bid.
    busy_awards: int = 0  # Awards declined because another job had taken the slot.
    has_gossiped_bid: bool = False
    has_sent_queue_bid: bool = False
    accepts_queue: bool = False  # Whether the buyer has confirmed a QueueBid.
    next_queue_repetition: int = 0  # When to try again with a buyer that has not.
    queue_decline: Reason | None = None  # The latest reason that it has received in a QueueBid.
    model_prices: dict[bytes, int] = field(default_factory=dict)  # The first price quoted, by pool.


@dataclass(slots=True)
class Bidder:
    """Answers announces, and remembers what it has told each buyer.

    `offer` returns what a group of slots currently sells in a pool.
    """

    party: Party
    quoter: Quoter
    chain: ChainCache
    offer: OfferLookup
    respond_with_queue: Callable[[JobId, Signed[Announce], AnnounceState, int], Awaitable[bool]] | None = None
    """Answers an announce directly, and returns False if the job cannot be queued: see `queue_bids.py`."""
    on_own_bid: Callable[[Bid], None] = lambda bid: None  # Gossip does not return a message to its sender.
    private_pools: dict[bytes, Container[NodeId]] = field(default_factory=dict)
    """The pools of the models that are served on demand, each with the only buyers that may use it."""
    bid_log: BidLog = field(default_factory=BidLog)
    announces: BoundedDict[JobId, AnnounceState] = field(default_factory=lambda: BoundedDict(limits.JOBS_HEARD_MAX))
    _answering: set[JobId] = field(default_factory=set)
    _burst_until_ms: float = 0.0

    def decline_award(self, job: JobId, reason: Reason, hint: str) -> NoBid:
        """Return the NoBid that declines an award. If the node was busy, it bids again as soon as a slot is free."""
        state = self.announces.setdefault(job, AnnounceState(self.now_ms()))
        if state.refused or state.busy_awards:  # gossip would drop an answer that equals an earlier one
            hint = shortened(f"{hint} (at award {state.busy_awards + 1})", limits.HINT_MAX_CHARS)
        if reason in BUSY_REASONS:
            state.next_repetition = 1
            state.busy_awards += 1
        return NoBid(job=job, reason=reason, hint=hint)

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
        party = self.party
        announce = signed.message
        _, registry = await self.chain.registry(announce.pool)
        if not asked(job, party.me, repetition, len(registry.places)):
            return
        if self.respond_with_queue is not None and await self.respond_with_queue(job, signed, state, repetition):
            return
        if pool_traits(announce.pool).needs_queue:  # A bid by gossip would promise to start it at once.
            return
        response = await self.quote(job, announce, signed.sender)
        if response is None:
            log.info(
                "no answer", job=base58(job), peer=base58(signed.sender), cause="it has no escrow account on the chain"
            )
            return
        if isinstance(response, Bid):
            return await self.publish_bid(job, signed, response, repetition)
        is_wanted = asked(job, party.me, limits.REASONS_REPETITION, len(registry.places))
        if self.record_response(job, signed.sender, response, state, repetition) and is_wanted:
            await party.wire.publish(trade_topic(announce.pool), response)

    async def publish_bid(self, job: JobId, signed: Signed[Announce], bid: Bid, repetition: int = 0) -> None:
        state = self.announces.setdefault(job, AnnounceState(self.now_ms()))
        # Gossip drops a message that it has seen, so a renewed bid differs by a millisecond.
        bid = msgspec.structs.replace(bid, starts_in_ms=bid.starts_in_ms + state.busy_awards)
        state.has_gossiped_bid = True
        self.record_response(job, signed.sender, bid, state, repetition)
        self.on_own_bid(bid)
        pool = signed.message.pool
        is_burst = self.now_ms() < self._burst_until_ms and self.chain.known_pool_size(pool) > limits.FIRST_ASKED
        self._burst_until_ms = self.now_ms() + 1_000 * limits.BID_BURST_S
        wire = self.party.wire
        await wire.post(trade_topic(pool), wire.seal(bid), window_s=limits.BID_BATCH_S if is_burst else 0.0)

    def may_bid_first(self, job: JobId) -> bool:
        """Return whether we have heard of a job, have not bid for it, and are not answering its announce."""
        state = self.announces.get(job)
        return state is not None and not state.has_gossiped_bid and job not in self._answering

    def record_response(
        self, job: JobId, buyer: NodeId, response: Bid | NoBid, state: AnnounceState, repetition: int
    ) -> bool:
        """Log a response, and return whether it tells the buyer something new."""
        if isinstance(response, Bid) or not state.next_repetition:
            self.bid_log.answered(job, buyer, response, self.party.wire.clock.unix_ms())
        if isinstance(response, Bid):
            state.next_repetition = 2 * (repetition + 1)
            log.info(
                "bid",
                job=base58(job),
                peer=base58(buyer),
                price=response.price,
                work_ms=response.work_ms,
                repetition=repetition,
            )
        elif state.refused or state.next_repetition:  # After a bid, a NoBid would be read as declining an award.
            return False
        else:
            state.refused = True
            fix = decline_text(response.reason.name).owner.format(name="NAME")
            write_log = log.warning if response.reason in (*OPERATOR_REASONS, Reason.STAKE_IN_USE) else log.info
            write_log("no bid", job=base58(job), peer=base58(buyer), cause=decline_detail(response), fix=fix)
        return True

    def has_offered_queue(self, job: JobId) -> bool:
        """Return whether an award for this job answers a bid for a place in the queue.

        Such a bid may have arrived although its confirmation has not.
        """
        state = self.announces.get(job)
        return state is not None and (state.accepts_queue or (state.has_sent_queue_bid and not state.has_gossiped_bid))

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
