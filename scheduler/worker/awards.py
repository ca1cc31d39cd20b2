"""Handles awards: fetches the order, tries its first unit, and only then starts the contract on the chain.

What an award can make a node hold before a contract pays for it: one place for work, data in memory of the size that
was announced, and both for `ranking.fetch_ms` and a first unit. A slower upload goes on for `ranking.slow_upload_ms`
while the slot is for sale again. It takes a bid of ours, so a purse that covers the job; and when it was for nothing,
that buyer is ignored: at once if it has deceived us, else at the second time.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Container
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial

import msgspec
import structlog
import trio

from ...protocol.bounded_dict import BoundedDict
from ...protocol.contract.accounts import Contract
from ...protocol.contract.instructions import Start
from ...protocol.envelope.envelope import Signed, open_as
from ...protocol.envelope.gossip import trade_topic
from ...protocol.errors import (
    ChainRejected,
    DeviceFailed,
    ExecutionFailed,
    LocalError,
    Refusal,
    RemoteError,
    TransientError,
)
from ...protocol.evidence.ranking import (
    MB,
    AwardAudit,
    attempt_ms,
    audit,
    fetch_ms,
    least_upload_bytes_per_s,
    slow_upload_ms,
)
from ...protocol.hub import access_proof
from ...protocol.limits.data import HUB_BYTES_PER_MEMORY_BYTE
from ...protocol.limits.trade import (
    BID_MAX_BYTES,
    JOBS_HEARD_MAX,
    LOOK_AGAIN_S,
    SLOW_UPLOADS_MAX,
    UNSOLD_AFTER_S,
    VOID_SLOTS,
)
from ...protocol.messages.deal import Started
from ...protocol.messages.trade import Announce, Award, Bid, NoBid, Reason
from ...protocol.order import ConversationOrder, decode_order
from ...protocol.ports.compute import Order
from ...protocol.ports.hub import HubFailed
from ...protocol.slots import Placement
from ...protocol.units import JobId, base58
from ..contract.instalments import pool_of_order
from ..contract.market import MarketTopics
from ..data.hub import stored_access_key
from ..data.service import DataService, ask_order, gather_order
from ..data.source import FetchCause, NotFetched, buyer_source
from ..wire.protocols import STARTED
from ..wire.supervision import plain_nursery, supervised
from ..wire.wire import Wire
from .bidding import Bidder
from .quoting import Unfit, objection, overstated, too_slow
from .self_checks import perturbed_runs
from .session import HeldSession, open_session
from .throughput import serial_slowdown

OURS = (Reason.BUSY, Reason.MEMORY, Reason.STAKE, Reason.DRAINING, Reason.DISK)
"""Reasons to leave an award that are no buyer's."""
NO_DATA = "the worker could not download your data"
log = structlog.get_logger()


@dataclass(slots=True)
class AwardHandler:
    """`engage` is handed each contract that we have bound ourselves to on the chain, and does the work. It may close
    the session, which otherwise stays open until it returns."""

    bidder: Bidder
    market: MarketTopics
    data: DataService
    engage: Callable[[Contract, Order, HeldSession], Awaitable[None]]
    _tried: BoundedDict[tuple[JobId, int | None], None] = field(default_factory=lambda: BoundedDict(2 * JOBS_HEARD_MAX))
    """By the `starts_in_ms` of the bid. None stands for all bids, unless the last award found this node busy."""
    _trials: dict[JobId, trio.CancelScope] = field(default_factory=dict)  # of awards that do not bind us yet

    async def run(self, pool: bytes) -> None:
        """Sell in a pool whose claims we can judge; until cancelled."""
        async with self.market.attend(pool, partial(self._hear, pool)):
            await trio.sleep_forever()

    def abandon_trials(self, slots: Container[str]) -> None:
        """Leave the awards that are being fetched or tried on these slots. That costs nobody anything."""
        for job, trial in self._trials.items():
            lease = self.bidder.holders.get(job)  # none during a slow upload
            names = lease.slots if lease else [slot.name for slot in self.bidder.group_of(job)]
            if any(name in slots for name in names):
                trial.cancel()

    def _hear(self, pool: bytes, signed: Signed[msgspec.Struct]) -> None:
        if isinstance(signed.message, Award):
            party = self.bidder.party
            self.bidder.bid_log.awarded(Signed(signed.sender, signed.message, signed.raw), party.me, party.wire.genesis)
        match signed.message:
            case Announce() as announce if announce.pool == pool:
                self.bidder.hear(Signed(signed.sender, announce, signed.raw))
            case Award() as award if award.worker == self.bidder.party.me:
                self._hear_award(Signed(signed.sender, award, signed.raw))

    def _hear_award(self, signed: Signed[Award]) -> None:
        """Only if a bid of ours is in it; once for each job, and once more for each renewed bid."""
        party = self.bidder.party
        award = signed.message
        job = JobId(award.job)
        genesis = party.wire.genesis
        own = next((raw for raw in award.bids if bytes(party.me) in raw), b"")
        bid = open_as(own, genesis, Bid, max_bytes=BID_MAX_BYTES)
        attempt = job, bid.message.starts_in_ms
        is_tried = attempt in self._tried or (job, None) in self._tried
        if bid.sender != party.me or bid.message.job != job or is_tried or job in self.bidder.holders:
            return
        audited = audit(signed.raw, genesis, party.ledger.program)
        if audited.announce.pool not in self.bidder.pools:
            return
        self._tried[attempt] = self._tried[job, None] = None
        party.nursery.start_soon(supervised, job, self._take, audited)

    async def _take(self, award: AwardAudit) -> None:
        bidder = self.bidder
        buyer = award.requester
        ignored = self.bidder.ignored[award.announce.kind]
        began_ms = bidder.now_ms()
        try:
            if not bidder.take_award(award):
                raise Unfit(Reason.BUSY, "this node accepted another job first")
            with trio.CancelScope() as self._trials[award.job]:
                return await self._try(award)
            raise Unfit(Reason.DRAINING, "the node's owner has paused it")
        except Unfit as why:
            if why.blamed:
                ignored.at_fault(buyer, bidder.now_ms())
            elif why.reason not in OURS:
                ignored.came_to_nothing(buyer, bidder.now_ms(), began_ms)
            log.info("award declined", job=base58(award.job), peer=base58(buyer), cause=str(why), blamed=why.blamed)
            self._trials.pop(award.job, None)
            said = bidder.decline_award(award.job, why.reason, why.hint)
            bidder.bid_log.answered(award.job, buyer, said, bidder.party.wire.clock.unix_ms())
            await bidder.party.wire.publish(trade_topic(award.announce.pool), said)
            if why.reason == Reason.BUSY:
                self._tried.pop((award.job, None), None)
        finally:
            self._trials.pop(award.job, None)
            bidder.leave(award.job)

    async def _try(self, award: AwardAudit) -> None:
        wire = self.bidder.party.wire
        wire.transport.learn(award.requester, award.announce.addresses)
        async with plain_nursery() as nursery:
            nursery.start_soon(self._ask_again, award)
            order = await self._fetch(award)
        try:
            async with plain_nursery() as nursery:
                await self._work(award, order, nursery)
                nursery.cancel_scope.cancel()
        except LocalError as error:
            raise Unfit(Reason.ORDER, str(error), blamed=True) from None
        except (ExecutionFailed, TransientError) as error:  # perhaps for want of memory here
            # for a conversation our own model was tried, with our own words
            ours = award.announce.kind == "converse" or isinstance(error, DeviceFailed | TransientError)
            raise Unfit(Reason.DRAINING if ours else Reason.ORDER, str(error)) from None

    async def _fetch(self, award: AwardAudit) -> Order:
        """Returns with the job's slots leased. A slow buyer gets only the time that nobody else buys."""
        bidder = self.bidder
        began_ms = bidder.now_ms()
        async with plain_nursery() as nursery:
            nursery.start_soon(self._release_slots, award)
            order = await fetch(bidder.party.wire, self.data, award)
            nursery.cancel_scope.cancel()
        if award.job not in bidder.holders:
            if not bidder.take_award(award):
                # It counts, or a buyer could hold the slot for nothing with one slow job after another.
                bidder.ignored[award.announce.kind].came_to_nothing(award.requester, bidder.now_ms(), began_ms)
                raise Unfit(Reason.BUSY, "this node accepted another job during your upload; it keeps your data")
            await self._ask_again(award)
        return order

    async def _release_slots(self, award: AwardAudit) -> None:
        held_s = fetch_ms(award.announce, award.bid) / 1_000
        await trio.sleep(held_s)
        if sum(job not in self.bidder.holders for job in self._trials) >= SLOW_UPLOADS_MAX:
            cause = f"your upload takes over {held_s:.0f} s, and it already waits for {SLOW_UPLOADS_MAX} slow uploads"
            raise Unfit(Reason.SLOW, f"{NO_DATA}: {cause}")
        self.bidder.leave(award.job)

    async def _ask_again(self, award: AwardAudit) -> None:
        """While the order comes: whether we would still bid so. The buyer's money may have gone to other jobs."""
        said = await self.bidder.quote(award.job, award.announce, award.requester)
        unfit = isinstance(said, NoBid) or (said is not None and said.price > award.bid.price)
        if unfit and len(self.bidder.holders) > 1 and not self._is_alike(award.job):
            raise Unfit(Reason.BUSY, "another job has taken the slot that the bid was for")
        if said is None:
            raise Unfit(Reason.PURSE, "the escrow account no longer exists on the chain")
        if isinstance(said, NoBid):
            raise Unfit(Reason(said.reason), said.hint)
        if said.price > award.bid.price:
            raise Unfit(Reason.PRICE, "the bid has expired")

    def _is_alike(self, job: JobId) -> bool:
        """Whether all slots of the node are like those of this job."""
        leased = self.bidder.group_of(job)[0]
        return all(
            (slot.kind, slot.fingerprint) == (leased.kind, leased.fingerprint) for slot in self.bidder.compute.slots
        )

    async def _work(self, award: AwardAudit, order: Order, nursery: trio.Nursery) -> None:
        group = self.bidder.group_of(award.job)
        order = replace(order, placement=Placement(self.bidder.holders[award.job].slots))
        # After `attempt_ms` the buyer also awards the next bid, if there is one. Our award stays valid for longer.
        most_s = max(attempt_ms(award.announce, award.bid) / 1_000, UNSOLD_AFTER_S)
        with trio.CancelScope(deadline=trio.current_time() + most_s) as patience:
            held = await open_session(nursery, self.bidder.compute, order)
            attempt = await held.session.attempt(perturbed_runs(award.terms, self.bidder.config))
            patience.deadline = math.inf
            if award.announce.pool not in self.bidder.pools:
                raise Unfit(Reason.DRAINING, "this node no longer serves the model")
            if against := objection(award.announce, attempt):
                # whether a prompt fits a model nobody knows who lacks its tokenizer
                mistaken = award.announce.kind == "infer" and bool(attempt.objection)
                raise Unfit(Reason.ORDER, against, blamed=not mistaken)
            if against := overstated(award.announce, award.terms, attempt):
                raise Unfit(Reason.FEE, against)
            if len(group) == 1:
                self.bidder.pace_of(group[0]).show(award.announce, 1, attempt.unit_ms, attempt.work_mflop)
            if against := too_slow(award.announce, award.bid, attempt, serial_slowdown(group)):
                raise Unfit(Reason.SLOW, against)
            if away := self.bidder.offer(award.announce.pool, group).away:
                raise Unfit(Reason.DRAINING, away)
            await trio.lowlevel.checkpoint_if_cancelled()
            del self._trials[award.job]
            contract = await self._bind(award)
            if award.announce.kind != "converse":  # whose buyer may still leave without paying
                self.bidder.ignored[award.announce.kind].went_well(award.requester)
            self.bidder.begin(award.job, award.announce, award.bid.work_ms)
            return await supervised(award.job, self.engage, contract, order, held)
        raise Unfit(Reason.SLOW, f"the first steps take more than {most_s:.0f} s on this node: the machine may be busy")

    async def _bind(self, award: AwardAudit) -> Contract:
        """Start on the chain. What a server answers may be late or lost: the contract itself decides."""
        party = self.bidder.party
        job = award.job
        transaction = ""
        try:
            transaction = await party.ledger.submit(Start(award.requester, award.terms, award.award.signature))
        except ChainRejected as error:
            raise Unfit(Reason.CHAIN, f"the chain rejected the start transaction: {error}") from None
        except TransientError as error:
            log.warning("start unconfirmed", job=base58(job), cause=str(error))
        # so the buyer looks at the chain at once, and not a second later
        told = party.wire.seal(Started(job=job, transaction=transaction))
        party.nursery.start_soon(supervised, job, party.wire.deliver, award.requester, STARTED, told)
        is_void = False
        while True:
            with suppress(TransientError):
                contract = await party.ledger.contract(job)
                if contract is not None and contract.worker == party.me:
                    log.info("started", job=base58(job), peer=base58(award.requester), tx=transaction)
                    return contract
                if contract is not None:
                    raise Unfit(Reason.CHAIN, "another worker has started the job")
                if is_void:  # as it was before the contract was read
                    raise Unfit(Reason.CHAIN, "the start transaction was never confirmed")
                is_void = await party.ledger.slot() > award.terms.last_slot + VOID_SLOTS
            await trio.sleep(LOOK_AGAIN_S / 4)


async def fetch(wire: Wire, data: DataService, award: AwardAudit) -> Order:
    """The order and all blobs that it names, within the time that a buyer may take of ours, and no more bytes than were
    announced."""
    job = award.job
    announce = award.announce
    sources = (award.requester,)
    most_s = (fetch_ms(announce, award.bid) + slow_upload_ms(announce)) / 1_000
    as_before = buyer_source.set((award.requester, least_upload_bytes_per_s(announce, award.bid)))
    on_hub = trio.Event()
    with trio.move_on_after(most_s):
        try:
            encoded = await ask_order(wire, job, announce.spec_hash, sources, award.raw)
            order = decode_order(encoded)
            if order.kind != announce.kind:
                raise RemoteError(f"the order is not of kind {announce.kind}, which was announced")
            if not isinstance(order, ConversationOrder) and order.units != announce.units:
                raise RemoteError(f"the order has {order.units} units, but {announce.units} were announced")
            if order.ranks != announce.ranks:
                raise RemoteError(f"the order is for {order.ranks} GPUs, and {announce.ranks} were announced")
            if pool_of_order(order, announce.work_mflop) != announce.pool:
                raise RemoteError(
                    "the order belongs to a different pool than was announced: other jurors must verify it"
                )
            most_mb = HUB_BYTES_PER_MEMORY_BYTE * announce.memory_mb
            if -(-order.public_hub_bytes // MB) != announce.hub_mb or announce.hub_mb > most_mb:
                raise RemoteError(
                    f"the order references {order.hub_bytes} bytes on a hub, which differs from the announcement"
                )
            if bool(order.gated_files) != bool(announce.access):
                raise RemoteError("the order and its announcement disagree on whether the weights are gated")
            whole = await gather_order(data, job, encoded, sources, most=announce.data_mb * MB, on_hub=on_hub.set)
            if announce.access and announce.access != access_proof(await stored_access_key(order, data.store), job):
                raise RemoteError("the buyer has not proved that it has access to the gated weights")
            return whole
        except HubFailed as error:
            raise Unfit(Reason.GATED if announce.access else Reason.MODEL, str(error)) from None
        except (Refusal, TransientError) as error:
            # a buyer that cancels or crashes is no cheat, nor is a broken line
            raise Unfit(Reason.SLOW, f"{NO_DATA}: {_cause(error)}") from None
        except RemoteError as error:
            raise Unfit(Reason.ORDER, str(error), blamed=True) from None
        finally:
            buyer_source.reset(as_before)
    if on_hub.is_set():
        raise Unfit(Reason.MODEL, f"timeout: the weights were not downloaded from the hub within {most_s:.0f} s")
    raise Unfit(
        Reason.SLOW, f"{NO_DATA}: your upload of {announce.data_mb - announce.hub_mb} MB took over {most_s:.0f} s"
    )


def _cause(error: Exception) -> str:
    """Why a download from the buyer failed, in words for that buyer."""
    if not isinstance(error, NotFetched) or not error.troubles:
        return str(error)
    cause, detail = next(iter(error.troubles.values()))
    if cause is FetchCause.SLOW:
        return f"your upload is {detail}"
    if cause is FetchCause.UNREACHABLE:
        return detail
    return f"your machine {cause.value}{f' ({detail})' if detail else ''}"
