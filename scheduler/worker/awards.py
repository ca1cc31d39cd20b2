"""Handles awards: downloads the order, runs a trial of its first unit, and only then starts the contract.

Until the contract starts the node is unpaid, so the cost of an award is limited. It holds the job's slots and data of
the announced size for `ranking.fetch_ms` plus the trial. A slower upload may continue for `ranking.slow_upload_ms`,
while the slots are offered to other buyers.

An award must contain our bid, which requires an escrow balance that covers the job. A buyer whose award fails is
ignored for a while: immediately if it lied, and otherwise after the second failure.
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
    min_upload_bytes_per_s,
    slow_upload_ms,
)
from ...protocol.hub import access_proof
from ...protocol.limits.data import HUB_BYTES_PER_MEMORY_BYTE
from ...protocol.limits.trade import (
    BID_MAX_BYTES,
    CHAIN_REREAD_S,
    JOBS_HEARD_MAX,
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
from .session import SessionHandle, open_session
from .throughput import serial_slowdown

LOCAL_REASONS = (Reason.BUSY, Reason.MEMORY, Reason.STAKE, Reason.DRAINING, Reason.DISK)
"""The reasons for declining an award that are not the buyer's fault."""
NO_DATA = "the worker could not download your data"
log = structlog.get_logger()


@dataclass(slots=True)
class AwardHandler:
    """Listens to market topics, and takes each award for this node through its trial to a contract.

    `engage` is called to carry out each started contract. It may close the trial's session, which otherwise stays open
    until it returns.
    """

    bidder: Bidder
    market: MarketTopics
    data: DataService
    engage: Callable[[Contract, Order, SessionHandle], Awaitable[None]]
    _handled_awards: BoundedDict[tuple[JobId, int | None], None] = field(
        default_factory=lambda: BoundedDict(2 * JOBS_HEARD_MAX)
    )
    """The awards already handled, by job and by the bid's `starts_in_ms`.

    The key with None blocks all further awards for the job. It is removed if an award was declined because this node
    was busy.
    """
    _trials: dict[JobId, trio.CancelScope] = field(default_factory=dict)  # Awards without a contract yet.

    async def run(self, pool: bytes) -> None:
        """Handle a pool's announces and awards until cancelled."""
        async with self.market.subscribe(pool, partial(self._on_message, pool)):
            await trio.sleep_forever()

    def abandon_trials(self, slots: Container[str]) -> None:
        """Cancel the downloads and trials on these slots. No contract exists yet, so neither side loses money."""
        for job, trial in self._trials.items():
            lease = self.bidder.active_leases.get(job)  # A job has no lease during a slow upload.
            names = lease.slots if lease else [slot.name for slot in self.bidder.group_of(job)]
            if any(name in slots for name in names):
                trial.cancel()

    def _on_message(self, pool: bytes, signed: Signed[msgspec.Struct]) -> None:
        if isinstance(signed.message, Award):
            party = self.bidder.party
            self.bidder.bid_log.awarded(Signed(signed.sender, signed.message, signed.raw), party.me, party.wire.genesis)
        match signed.message:
            case Announce() as announce if announce.pool == pool:
                self.bidder.on_announce(Signed(signed.sender, announce, signed.raw))
            case Award() as award if award.worker == self.bidder.party.me:
                self._on_award(Signed(signed.sender, award, signed.raw))

    def _on_award(self, signed: Signed[Award]) -> None:
        """Start handling an award that contains our bid, once per job and once more for each renewed bid."""
        party = self.bidder.party
        award = signed.message
        job = JobId(award.job)
        genesis = party.wire.genesis
        own_bid = next((raw for raw in award.bids if bytes(party.me) in raw), b"")
        bid = open_as(own_bid, genesis, Bid, max_bytes=BID_MAX_BYTES)
        attempt = job, bid.message.starts_in_ms
        is_tried = attempt in self._handled_awards or (job, None) in self._handled_awards
        if bid.sender != party.me or bid.message.job != job or is_tried or job in self.bidder.active_leases:
            return
        audited = audit(signed.raw, genesis, party.ledger.program)
        if audited.announce.pool not in self.bidder.pools:
            return
        self._handled_awards[attempt] = self._handled_awards[job, None] = None
        party.nursery.start_soon(supervised, job, self._handle_award, audited)

    async def _handle_award(self, award: AwardAudit) -> None:
        bidder = self.bidder
        buyer = award.requester
        ignore_list = self.bidder.ignored[award.announce.kind]
        began_ms = bidder.now_ms()
        try:
            if not bidder.take_award(award):
                raise Unfit(Reason.BUSY, "this node accepted another job first")
            with trio.CancelScope() as self._trials[award.job]:
                return await self._fetch_and_run(award)
            raise Unfit(Reason.DRAINING, "the node's owner has paused it")
        except Unfit as error:
            if error.blamed:
                ignore_list.ignore(buyer, bidder.now_ms())
            elif error.reason not in LOCAL_REASONS:
                ignore_list.record_failure(buyer, bidder.now_ms(), began_ms)
            log.info("award declined", job=base58(award.job), peer=base58(buyer), cause=str(error), blamed=error.blamed)
            self._trials.pop(award.job, None)
            decline = bidder.decline_award(award.job, error.reason, error.hint)
            bidder.bid_log.answered(award.job, buyer, decline, bidder.party.wire.clock.unix_ms())
            await bidder.party.wire.publish(trade_topic(award.announce.pool), decline)
            if error.reason == Reason.BUSY:
                self._handled_awards.pop((award.job, None), None)
        finally:
            self._trials.pop(award.job, None)
            bidder.leave(award.job)

    async def _fetch_and_run(self, award: AwardAudit) -> None:
        wire = self.bidder.party.wire
        wire.transport.learn(award.requester, award.announce.addresses)
        async with plain_nursery() as nursery:
            nursery.start_soon(self._revalidate_bid, award)
            order = await self._fetch(award)
        try:
            async with plain_nursery() as nursery:
                await self._run_trial_and_contract(award, order, nursery)
                nursery.cancel_scope.cancel()
        except LocalError as error:
            raise Unfit(Reason.ORDER, str(error), blamed=True) from None
        except (ExecutionFailed, TransientError) as error:  # For example, this machine ran out of memory.
            # A conversation's trial uses our own model and prompt, so the buyer cannot be at fault.
            is_our_fault = award.announce.kind == "converse" or isinstance(error, DeviceFailed | TransientError)
            raise Unfit(Reason.DRAINING if is_our_fault else Reason.ORDER, str(error)) from None

    async def _fetch(self, award: AwardAudit) -> Order:
        """Download the order, and return with the job's slots leased.

        During a slow upload the slots are released, and another buyer may take them.
        """
        bidder = self.bidder
        began_ms = bidder.now_ms()
        async with plain_nursery() as nursery:
            nursery.start_soon(self._release_slots, award)
            order = await fetch(bidder.party.wire, self.data, award)
            nursery.cancel_scope.cancel()
        if award.job not in bidder.active_leases:
            if not bidder.take_award(award):
                # Count this as a failure, or a buyer could block the slot for free with a series of slow jobs.
                bidder.ignored[award.announce.kind].record_failure(award.requester, bidder.now_ms(), began_ms)
                raise Unfit(Reason.BUSY, "this node accepted another job during your upload; it keeps your data")
            await self._revalidate_bid(award)
        return order

    async def _release_slots(self, award: AwardAudit) -> None:
        lease_s = fetch_ms(award.announce, award.bid) / 1_000
        await trio.sleep(lease_s)
        if sum(job not in self.bidder.active_leases for job in self._trials) >= SLOW_UPLOADS_MAX:
            cause = f"your upload takes over {lease_s:.0f} s, and it already waits for {SLOW_UPLOADS_MAX} slow uploads"
            raise Unfit(Reason.SLOW, f"{NO_DATA}: {cause}")
        self.bidder.leave(award.job)

    async def _revalidate_bid(self, award: AwardAudit) -> None:
        """Raise Unfit if we would no longer make this bid, for example because the buyer has spent its balance."""
        response = await self.bidder.quote(award.job, award.announce, award.requester)
        is_bid_stale = isinstance(response, NoBid) or (response is not None and response.price > award.bid.price)
        if is_bid_stale and len(self.bidder.active_leases) > 1 and not self._has_uniform_slots(award.job):
            raise Unfit(Reason.BUSY, "another job has taken the slot that the bid was for")
        if response is None:
            raise Unfit(Reason.PURSE, "the escrow account no longer exists on the chain")
        if isinstance(response, NoBid):
            raise Unfit(Reason(response.reason), response.hint)
        if response.price > award.bid.price:
            raise Unfit(Reason.PRICE, "the bid has expired")

    def _has_uniform_slots(self, job: JobId) -> bool:
        """Return whether all slots of the node have the same hardware as this job's slots."""
        leased_slot = self.bidder.group_of(job)[0]
        return all(
            (slot.kind, slot.fingerprint) == (leased_slot.kind, leased_slot.fingerprint)
            for slot in self.bidder.compute.slots
        )

    async def _run_trial_and_contract(self, award: AwardAudit, order: Order, nursery: trio.Nursery) -> None:
        """Run the trial and, if it passes, start the contract and carry it out."""
        group = self.bidder.group_of(award.job)
        order = replace(order, placement=Placement(self.bidder.active_leases[award.job].slots))
        # After `attempt_ms` the buyer also awards the next bid, if there is one. Our award stays valid for longer.
        timeout_s = max(attempt_ms(award.announce, award.bid) / 1_000, UNSOLD_AFTER_S)
        with trio.CancelScope(deadline=trio.current_time() + timeout_s) as trial_scope:
            handle = await open_session(nursery, self.bidder.compute, order)
            attempt = await handle.session.attempt(perturbed_runs(award.terms, self.bidder.config))
            trial_scope.deadline = math.inf
            if award.announce.pool not in self.bidder.pools:
                raise Unfit(Reason.DRAINING, "this node no longer serves the model")
            if problem := objection(award.announce, attempt):
                # Without the tokenizer, a buyer cannot know whether its prompt fits the model.
                is_honest_mistake = award.announce.kind == "infer" and bool(attempt.objection)
                raise Unfit(Reason.ORDER, problem, blamed=not is_honest_mistake)
            if problem := overstated(award.announce, award.terms, attempt):
                raise Unfit(Reason.FEE, problem)
            if len(group) == 1:
                self.bidder.throughput_of(group[0]).observe_job(award.announce, 1, attempt.unit_ms, attempt.work_mflop)
            if problem := too_slow(award.announce, award.bid, attempt, serial_slowdown(group)):
                raise Unfit(Reason.SLOW, problem)
            if pause_reason := self.bidder.offer(award.announce.pool, group).away:
                raise Unfit(Reason.DRAINING, pause_reason)
            await trio.lowlevel.checkpoint_if_cancelled()
            del self._trials[award.job]
            contract = await self._start_contract(award)
            if award.announce.kind != "converse":  # A conversation's buyer may still leave without paying.
                self.bidder.ignored[award.announce.kind].record_success(award.requester)
            self.bidder.begin(award.job, award.announce, award.bid.work_ms)
            return await supervised(award.job, self.engage, contract, order, handle)
        raise Unfit(
            Reason.SLOW, f"the first steps take more than {timeout_s:.0f} s on this node: the machine may be busy"
        )

    async def _start_contract(self, award: AwardAudit) -> Contract:
        """Start the contract on the chain and return it.

        The RPC response may be late or lost, so success is determined by reading the contract.
        """
        party = self.bidder.party
        job = award.job
        transaction = ""
        try:
            transaction = await party.ledger.submit(Start(award.requester, award.terms, award.award.signature))
        except ChainRejected as error:
            raise Unfit(Reason.CHAIN, f"the chain rejected the start transaction: {error}") from None
        except TransientError as error:
            log.warning("start unconfirmed", job=base58(job), cause=str(error))
        # Notify the buyer, so that it reads the chain now instead of at its next poll.
        notification = party.wire.seal(Started(job=job, transaction=transaction))
        party.nursery.start_soon(supervised, job, party.wire.deliver, award.requester, STARTED, notification)
        is_void = False
        while True:
            with suppress(TransientError):
                contract = await party.ledger.contract(job)
                if contract is not None and contract.worker == party.me:
                    log.info("started", job=base58(job), peer=base58(award.requester), tx=transaction)
                    return contract
                if contract is not None:
                    raise Unfit(Reason.CHAIN, "another worker has started the job")
                if is_void:  # The award had expired even before this read.
                    raise Unfit(Reason.CHAIN, "the start transaction was never confirmed")
                is_void = await party.ledger.slot() > award.terms.last_slot + VOID_SLOTS
            await trio.sleep(CHAIN_REREAD_S / 4)


async def fetch(wire: Wire, data: DataService, award: AwardAudit) -> Order:
    """Download and validate an awarded order with its blobs, within the time limit and the announced size.

    Raises Unfit with the reason for declining the award.
    """
    job = award.job
    announce = award.announce
    sources = (award.requester,)
    timeout_s = (fetch_ms(announce, award.bid) + slow_upload_ms(announce)) / 1_000
    context_token = buyer_source.set((award.requester, min_upload_bytes_per_s(announce, award.bid)))
    on_hub = trio.Event()
    with trio.move_on_after(timeout_s):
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
            max_hub_mb = HUB_BYTES_PER_MEMORY_BYTE * announce.memory_mb
            if -(-order.public_hub_bytes // MB) != announce.hub_mb or announce.hub_mb > max_hub_mb:
                raise RemoteError(
                    f"the order references {order.hub_bytes} bytes on a hub, which differs from the announcement"
                )
            if bool(order.gated_files) != bool(announce.access):
                raise RemoteError("the order and its announcement disagree on whether the weights are gated")
            loaded_order = await gather_order(
                data.of_buyer(award.requester),
                job,
                encoded,
                sources,
                max_total_bytes=announce.data_mb * MB,
                on_hub=on_hub.set,
            )
            if announce.access and announce.access != access_proof(await stored_access_key(order, data.store), job):
                raise RemoteError("the buyer has not proved that it has access to the gated weights")
            return loaded_order
        except HubFailed as error:
            raise Unfit(Reason.GATED if announce.access else Reason.MODEL, str(error)) from None
        except (Refusal, TransientError) as error:
            # A cancellation, a crash or a broken connection is not cheating.
            raise Unfit(Reason.SLOW, f"{NO_DATA}: {_describe_download_error(error)}") from None
        except RemoteError as error:
            raise Unfit(Reason.ORDER, str(error), blamed=True) from None
        finally:
            buyer_source.reset(context_token)
    if on_hub.is_set():
        raise Unfit(Reason.MODEL, f"timeout: the weights were not downloaded from the hub within {timeout_s:.0f} s")
    raise Unfit(
        Reason.SLOW, f"{NO_DATA}: your upload of {announce.data_mb - announce.hub_mb} MB took over {timeout_s:.0f} s"
    )


def _describe_download_error(error: Exception) -> str:
    """Explain to the buyer why the download from its machine failed."""
    if not isinstance(error, NotFetched) or not error.failures:
        return str(error)
    cause, detail = next(iter(error.failures.values()))
    if cause is FetchCause.SLOW:
        return f"your upload is {detail}"
    if cause is FetchCause.UNREACHABLE:
        return detail
    return f"your machine {cause.value}{f' ({detail})' if detail else ''}"
