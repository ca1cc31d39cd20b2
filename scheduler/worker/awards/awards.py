"""Handles awards: downloads the order, runs a trial of its first unit, and only then starts the contract.

Until the contract starts the node is unpaid, so the cost of an award is limited. It holds the job's slots and data of
the announced size for `ranking.fetch_ms` plus the trial. A slower upload may continue for `ranking.slow_upload_ms`,
while the slots are offered to other buyers. The same holds for a slow download from a hub (`unpaid_downloads.py`).

An award must contain our bid, which requires an escrow balance that covers the job. A buyer whose award fails is
ignored for a while: immediately if it lied, and otherwise after the second failure.

The award of a job that may be queued goes to `queued_contracts.py` instead.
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

from ....protocol.bounded_dict import BoundedDict
from ....protocol.contract.accounts import Contract
from ....protocol.contract.pools import precision_of
from ....protocol.envelope.envelope import Signed, open_as
from ....protocol.envelope.gossip import trade_topic
from ....protocol.errors import (
    DeviceFailed,
    DiskFull,
    ExecutionFailed,
    LocalError,
    Refusal,
    RemoteError,
    TransientError,
)
from ....protocol.evidence.ranking import (
    MB,
    AwardAudit,
    audit,
    fetch_ms,
    min_upload_bytes_per_s,
    slow_download_ms,
    slow_upload_ms,
)
from ....protocol.hub import access_proof
from ....protocol.limits.data import DOWNLOAD_POLL_S, HUB_BYTES_PER_MEMORY_BYTE
from ....protocol.limits.trade import (
    BID_MAX_BYTES,
    JOBS_HEARD_MAX,
    QUEUED_UPLOAD_MIN_BYTES_PER_S,
    SLOW_UPLOADS_MAX,
)
from ....protocol.messages.trade import Announce, Award, Bid, NoBid, Reason
from ....protocol.order import AnyOrder, ConversationOrder, decode_order
from ....protocol.ports.compute import ComputeMode, Order
from ....protocol.ports.hub import HubFailed
from ....protocol.units import JobId, base58
from ...contract.instalments import pool_of_order
from ...contract.market import MarketTopics
from ...data.hub import stored_access_key
from ...data.service import DataService, ask_order, gather_order, keep_fetched
from ...data.source import FetchCause, NotFetched, buyer_source
from ...wire.supervision import plain_nursery, supervised
from ...wire.wire import Wire
from ..bidding.bidding import Bidder
from ..bidding.quoting import Unfit
from ..training.faults import Faults, is_device_error
from ..training.session import SessionHandle
from .contract_start import start_contract
from .evictions import check_not_evicted
from .trial import run_trial
from .unpaid_downloads import DownloadFailed, UnpaidDownloads

LOCAL_REASONS = (Reason.BUSY, Reason.MEMORY, Reason.STAKE, Reason.DRAINING, Reason.DISK)
"""The reasons for declining an award that are not the buyer's fault."""
NO_DATA = "the worker could not download your data"
log = structlog.get_logger()


@dataclass(slots=True)
class AwardHandler:
    """Listens to market topics, and takes each award for this node through its trial to a contract.

    `engage` is called to carry out each started contract. It may close the trial's session, which otherwise stays open
    until it returns. A conversation has no trial, because it is paid by the token at any speed.
    """

    bidder: Bidder
    market: MarketTopics
    data: DataService
    engage: Callable[[Contract, Order, SessionHandle | None], Awaitable[None]]
    enqueue: Callable[[AwardAudit], Awaitable[None]] | None = None
    open_jobs: Container[JobId] = ()  # Their awards may be repeated after a restart.
    downloads: UnpaidDownloads = field(default_factory=UnpaidDownloads)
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
            case Announce() as announce if announce.pool == pool and self.bidder.sells_to(signed.sender, announce):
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
        if job in self.open_jobs:
            return
        if bid.sender != party.me or bid.message.job != job or is_tried or job in self.bidder.active_leases:
            return
        audited = audit(signed.raw, genesis, party.ledger.program)
        if audited.announce.pool not in self.bidder.pools:
            return
        if not self.bidder.sells_to(audited.requester, audited.announce):  # A bid does not name its pool.
            return
        self._handled_awards[attempt] = self._handled_awards[job, None] = None
        party.nursery.start_soon(supervised, job, self._handle_award, audited)

    async def _handle_award(self, award: AwardAudit) -> None:
        bidder = self.bidder
        buyer = award.requester
        ignore_list = self.bidder.ignored[award.announce.kind]
        began_ms = bidder.now_ms()
        enqueue = self.enqueue if bidder.has_offered_queue(award.job) else None
        if award.announce.kind != "converse" and precision_of(award.announce.pool):
            bidder.compute.prepare()  # PyTorch loads while the order downloads.
        try:
            if enqueue is not None:
                return await enqueue(award)
            if not bidder.take_award(award):
                raise Unfit(Reason.BUSY, "this node accepted another job first")
            with trio.CancelScope() as self._trials[award.job]:
                return await self._fetch_and_run(award)
            raise Unfit(Reason.DRAINING, "the node's owner has paused it")
        except Unfit as error:
            if error.blamed:
                ignore_list.ignore(buyer, bidder.now_ms())
            elif isinstance(error, DownloadFailed):
                self.downloads.unproven_buyers[buyer] = None
            elif enqueue is None and error.reason not in LOCAL_REASONS:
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
            if enqueue is None and slow_download_ms(award.announce):
                self.data.weights.release(award.job)

    async def _fetch_and_run(self, award: AwardAudit) -> None:
        wire = self.bidder.party.wire
        wire.transport.learn(award.requester, award.announce.addresses)
        try:
            order = await self._fetch(award)
        except DiskFull as error:
            raise Unfit(Reason.DISK, str(error)) from None
        except TransientError as error:  # The chain has not answered.
            raise Unfit(Reason.DRAINING, str(error)) from None
        check_not_evicted(self.bidder.party, award.requester, order.encoded)
        try:
            await self._run_in_first_working_mode(award, order)
        except DiskFull as error:
            raise Unfit(Reason.DISK, str(error)) from None
        except LocalError as error:
            raise Unfit(Reason.ORDER, str(error), blamed=True) from None
        except (ExecutionFailed, TransientError) as error:  # For example, this machine ran out of memory.
            # A conversation has had no prompt yet, so its buyer cannot be at fault.
            is_our_fault = award.announce.kind == "converse" or isinstance(error, DeviceFailed | TransientError)
            raise Unfit(Reason.DRAINING if is_our_fault else Reason.ORDER, str(error)) from None

    async def _run_in_first_working_mode(self, award: AwardAudit, order: Order) -> None:
        """Repeat a trial after a device error, but without a wait, since the buyer has other bids."""
        faults = Faults(award.job, self.bidder.compute_mode)
        while True:
            try:
                async with plain_nursery() as nursery:
                    await self._run_trial_and_contract(award, replace(order, mode=faults.mode), nursery)
                    return nursery.cancel_scope.cancel()
            except DeviceFailed as error:
                if faults.mode is ComputeMode.PLAIN or not (is_device_error(error) and precision_of(award.terms.pool)):
                    raise
                faults.record(error, self.bidder.party.policy)

    async def _fetch(self, award: AwardAudit) -> Order:
        """Download the order, and return with the job's slots leased.

        During a slow upload the slots are released, and another buyer may take them.
        """
        bidder = self.bidder
        began_ms = bidder.now_ms()
        async with plain_nursery() as validation, plain_nursery() as nursery:
            validation.start_soon(self._revalidate_bid, award)
            nursery.start_soon(self._release_slots, award)
            order = await fetch(bidder.party.wire, self.data, award)
            nursery.cancel_scope.cancel()
        if decode_order(order.encoded).hub_files:
            order = await self._add_weights(award, order, began_ms)
        if award.job not in bidder.active_leases:
            if not bidder.take_award(award):
                # Count this as a failure, or a buyer could block the slot for free with a series of slow jobs.
                bidder.ignored[award.announce.kind].record_failure(award.requester, bidder.now_ms(), began_ms)
                raise Unfit(Reason.BUSY, "this node accepted another job during your upload; it keeps your data")
            await self._revalidate_bid(award)
        return order

    async def _add_weights(self, award: AwardAudit, order: Order, began_ms: int) -> Order:
        """Return the order with its hub files. They cost the buyer nothing, so they come after its own upload."""
        decoded_order = decode_order(order.encoded)
        files = decoded_order.hub_files
        is_download_needed = bool(self.data.weights.missing_bytes(files))
        async with plain_nursery() as nursery:
            nursery.start_soon(keep_fetched, self.data.of_buyer(award.requester), order.blobs)
            nursery.start_soon(self._release_if_late, award, began_ms + fetch_ms(award.announce, award.bid))
            await self.downloads.fetch(self.data.weights, award, files)
            nursery.cancel_scope.cancel()
        if is_download_needed or award.requester in self.downloads.unproven_buyers:
            self.data.weights.release(award.job)  # A bid counts the weights among the disk space that it needs.
            await self._continue_after_download(award)
            self.data.weights.reserve(award.job, files)
        try:
            weights = {file.cid: await self.data.lend_hub_file(file, (), job=award.job) for file in files}
            await check_access(self.data, award, decoded_order)
        except (HubFailed, LocalError) as error:
            raise DownloadFailed(Reason.DISK, str(error)) from None
        return replace(order, blobs={**order.blobs, **weights})

    async def _release_if_late(self, award: AwardAudit, due_ms: int) -> None:
        """Offer the slots to other buyers as soon as the weights are not expected by `due_ms`."""
        remaining_s = 0.0
        while self.bidder.now_ms() + 1_000 * remaining_s < due_ms:
            await trio.sleep(DOWNLOAD_POLL_S)
            progress = self.data.weights.progress(award.job)
            remaining_s = (progress.remaining_s or 0.0) if progress is not None else 0.0
        self.bidder.leave(award.job)

    async def _continue_after_download(self, award: AwardAudit) -> None:
        """Lease the slots again if the award still stands. Whatever has changed meanwhile is not the buyer's fault."""
        ledger = self.bidder.party.ledger
        with suppress(TransientError):
            purse = await ledger.purse(award.requester)
            if purse is None or purse.has_used(award.terms.number) or await ledger.slot() > award.terms.last_slot:
                raise DownloadFailed(Reason.BUSY, "the award ended during the download; this node keeps the weights")
        if award.job in self.bidder.active_leases:
            return
        if not self.bidder.take_award(award):
            raise DownloadFailed(Reason.BUSY, "this node took another job during the download; it keeps the weights")
        try:
            await self._revalidate_bid(award)
        except Unfit as error:
            raise DownloadFailed(error.reason, error.hint) from None

    async def _release_slots(self, award: AwardAudit) -> None:
        lease_s = fetch_ms(award.announce, award.bid) / 1_000
        if award.requester in self.downloads.unproven_buyers and slow_download_ms(award.announce):
            self.bidder.leave(award.job)
        await trio.sleep(lease_s)
        other_uploads = self._trials.keys() - self.downloads.awards.keys() - {award.job}
        if sum(job not in self.bidder.active_leases for job in other_uploads) >= SLOW_UPLOADS_MAX:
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
        handle = None
        if award.announce.kind != "converse":
            handle = await run_trial(self.bidder, award, order, nursery)
        elif award.announce.pool not in self.bidder.pools:
            raise Unfit(Reason.DRAINING, "this node no longer serves the model")
        if pause_reason := self.bidder.offer(award.announce.pool, self.bidder.group_of(award.job)).away:
            raise Unfit(Reason.DRAINING, pause_reason)
        await trio.lowlevel.checkpoint_if_cancelled()
        del self._trials[award.job]
        contract = await start_contract(self.bidder.party, award)
        self.downloads.record_contract(award)
        if award.announce.kind != "converse":  # A conversation's buyer may still leave without paying.
            self.bidder.ignored[award.announce.kind].record_success(award.requester)
        self.bidder.begin(award.job, award.announce, award.bid.work_ms)
        await supervised(award.job, self.engage, contract, order, handle)


async def fetch(wire: Wire, data: DataService, award: AwardAudit, *, is_queued: bool = False) -> Order:
    """Download and validate an awarded order with its blobs, within the time limit and the announced size.

    A job that `is_queued` holds no slot, so it has no time limit. Hub files are left for later.
    Raises Unfit with the reason for declining the award.
    """
    job = award.job
    announce = award.announce
    sources = (award.requester,)
    timeout_s = (fetch_ms(announce, award.bid) + slow_upload_ms(announce)) / 1_000
    min_bytes_per_s = QUEUED_UPLOAD_MIN_BYTES_PER_S if is_queued else min_upload_bytes_per_s(announce, award.bid)
    context_token = buyer_source.set((award.requester, min_bytes_per_s))
    with trio.move_on_after(math.inf if is_queued else timeout_s):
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
            return await gather_order(
                data.of_buyer(award.requester),
                job,
                encoded,
                sources,
                max_total_bytes=announce.data_mb * MB,
                with_hub_files=False,
            )
        except (Refusal, TransientError) as error:
            # A cancellation, a crash or a broken connection is not cheating.
            raise Unfit(Reason.SLOW, f"{NO_DATA}: {_describe_download_error(error)}") from None
        except RemoteError as error:
            raise Unfit(Reason.ORDER, str(error), blamed=True) from None
        finally:
            buyer_source.reset(context_token)
    raise Unfit(
        Reason.SLOW, f"{NO_DATA}: your upload of {announce.data_mb - announce.hub_mb} MB took over {timeout_s:.0f} s"
    )


async def check_access(data: DataService, award: AwardAudit, order: AnyOrder) -> None:
    """Raise Unfit unless the buyer has proved its access to the order's gated weights, which must be stored."""
    proof = award.announce.access
    if proof and proof != access_proof(await stored_access_key(order, data.store), award.job):
        raise Unfit(Reason.ORDER, "the buyer has not proved that it has access to the gated weights", blamed=True)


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
