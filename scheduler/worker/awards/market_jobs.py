"""Limits what an award costs while it has no contract, as on an open network.

The job holds its slots and data of the announced size for `ranking.fetch_ms` plus the trial. A slower upload may
continue for `ranking.slow_upload_ms`, while the slots are offered to other buyers. The same holds for a slow download
from a hub (`unpaid_downloads.py`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace

import trio

from ....protocol.contract.pools import precision_of
from ....protocol.errors import CyxError, TransientError
from ....protocol.evidence.ranking import AwardAudit, fetch_ms, slow_download_ms
from ....protocol.job_kinds import traits
from ....protocol.limits.data import DOWNLOAD_POLL_S
from ....protocol.limits.trade import SLOW_UPLOADS_MAX
from ....protocol.messages.trade import BUSY_REASONS, MEMORY_REASONS, Announce, Bid, NoBid, Reason
from ....protocol.ports.compute import ComputeMode, Order
from ....protocol.units import JobId, JobKind, NodeId
from ...contract.ignore_list import IgnoreList
from ...data.service import DataService, keep_fetched
from ...wire.party import Party
from ...wire.supervision import plain_nursery
from ..bidding.leaser import SlotLeaser
from ..bidding.quoting import Unfit
from ..training.faults import is_device_error
from .awarded_job import AwardedJob
from .order_fetch import NO_DATA, fetch_order
from .unpaid_downloads import UnpaidDownloads

LOCAL_REASONS = BUSY_REASONS | MEMORY_REASONS | {Reason.STAKE, Reason.DRAINING, Reason.DISK}
"""The reasons for declining an award that are not the buyer's fault."""


@dataclass(slots=True)
class MarketJobs:
    """The awarded jobs whose contract starts only after their trial."""

    party: Party
    leaser: SlotLeaser
    quote: Callable[[JobId, Announce, NodeId], Awaitable[Bid | NoBid | None]]
    ignored: Mapping[JobKind, IgnoreList]  # see `Quoter`
    data: DataService
    downloads: UnpaidDownloads = field(default_factory=UnpaidDownloads)
    jobs: dict[JobId, AwardedJob] = field(default_factory=dict)
    _orders: dict[JobId, Order] = field(default_factory=dict)

    def abandon_trials(self, slots: Container[str]) -> None:
        """Cancel the downloads and trials on these slots. No contract exists yet, so neither side loses money."""
        for job_id, job in self.jobs.items():
            lease = self.leaser.active_leases.get(job_id)  # A job has no lease during a slow upload.
            names = lease.slots if lease else [slot.name for slot in self.leaser.group_of(job_id)]
            if any(name in slots for name in names):
                job.abort("node", "the node's owner has paused it")

    async def receive_order(self, job: AwardedJob) -> None:
        """Lease the job's slots and download its order. During a slow upload, another buyer may take the slots."""
        award = job.award
        if not self.leaser.take_award(award):
            raise Unfit(Reason.BUSY, "this node accepted another job first")
        self.jobs[award.job] = job
        async with plain_nursery() as validation, plain_nursery() as nursery:
            validation.start_soon(self._revalidate_bid, award)
            nursery.start_soon(self._release_slots, award)
            self._orders[award.job] = await fetch_order(self.party, self.data, job)
            nursery.cancel_scope.cancel()

    async def download_weights(self, job: AwardedJob) -> None:
        """Add the hub files to the order. They cost the buyer nothing, so they come after its own upload."""
        award = job.award
        order = self._orders[award.job]
        if not (files := job.hub_files):
            return
        is_download_needed = bool(self.data.weights.missing_bytes(files))
        async with plain_nursery() as nursery:
            nursery.start_soon(keep_fetched, self.data.of_buyer(award.requester), order.blobs)
            nursery.start_soon(self._release_if_late, award, job.awarded_at_ms + fetch_ms(award.announce, award.bid))
            await self.downloads.fetch(self.data.weights, award, files)
            nursery.cancel_scope.cancel()
        if is_download_needed or award.requester in self.downloads.unproven_buyers:
            self.data.weights.release(award.job)  # A bid counts the weights among the disk space that it needs.
            await self._continue_after_download(award)
            self.data.weights.reserve(award.job, files)
        weights = {file.cid: await self.data.lend_hub_file(file, (), job=award.job) for file in files}
        self._orders[award.job] = replace(order, blobs={**order.blobs, **weights})

    async def take_turn(self, job: AwardedJob) -> Order:
        """Return the order with the job's slots leased. Raise Unfit if another job has taken them."""
        award = job.award
        if award.job not in self.leaser.active_leases:
            if not self.leaser.take_award(award):
                # Count this as a failure, or a buyer could block the slot for free with a series of slow jobs.
                self.ignored[award.announce.kind].record_failure(award.requester, self._now_ms(), job.awarded_at_ms)
                raise Unfit(Reason.BUSY, "this node accepted another job during your upload; it keeps your data")
            await self._revalidate_bid(award)
        return self._orders[award.job]

    async def wait_to_retry(self, job: AwardedJob, error: CyxError) -> None:
        """Repeat a trial after a device error, but without a wait, since the buyer has other bids."""
        if job.faults.mode is ComputeMode.PLAIN or not (is_device_error(error) and precision_of(job.award.terms.pool)):
            raise error
        job.faults.record(error)

    def confirm_trial(self, job: AwardedJob) -> None:
        """Raise Unfit if the node has stopped taking jobs meanwhile."""
        if pause_reason := self.leaser.offer(job.award.announce.pool, self.leaser.group_of(job.award.job)).away:
            raise Unfit(Reason.DRAINING, pause_reason)

    def record_start(self, job: AwardedJob) -> None:
        award = job.award
        del self.jobs[award.job]
        self.downloads.record_contract(award)
        if not traits(award.announce.kind).is_interactive:  # A conversation's buyer may still leave without paying.
            self.ignored[award.announce.kind].record_success(award.requester)

    def record_decline(self, job: AwardedJob, reason: Reason) -> None:
        """Count a declined award against its buyer, unless this node or its download is the cause."""
        award = job.award
        if job.state == "downloading" and job.ending is None:
            self.downloads.unproven_buyers[award.requester] = None
        elif reason not in LOCAL_REASONS:
            ignore_list = self.ignored[award.announce.kind]
            ignore_list.record_failure(award.requester, self._now_ms(), job.awarded_at_ms)

    async def remove(self, job: AwardedJob) -> None:
        self.jobs.pop(job.award.job, None)
        self._orders.pop(job.award.job, None)
        if slow_download_ms(job.award.announce):
            self.data.weights.release(job.award.job)

    async def _release_if_late(self, award: AwardAudit, due_ms: int) -> None:
        """Offer the slots to other buyers as soon as the weights are not expected by `due_ms`."""
        remaining_s = 0.0
        while self._now_ms() + 1_000 * remaining_s < due_ms:
            await trio.sleep(DOWNLOAD_POLL_S)
            progress = self.data.weights.progress(award.job)
            remaining_s = (progress.remaining_s or 0.0) if progress is not None else 0.0
        self.leaser.leave(award.job)

    async def _continue_after_download(self, award: AwardAudit) -> None:
        """Lease the slots again if the award still stands. Whatever has changed meanwhile is not the buyer's fault."""
        ledger = self.party.ledger
        with suppress(TransientError):
            purse = await ledger.purse(award.requester)
            if purse is None or purse.has_used(award.terms.number) or await ledger.slot() > award.terms.last_slot:
                raise Unfit(Reason.BUSY, "the award ended during the download; this node keeps the weights")
        if award.job in self.leaser.active_leases:
            return
        if not self.leaser.take_award(award):
            raise Unfit(Reason.BUSY, "this node took another job during the download; it keeps the weights")
        await self._revalidate_bid(award)

    async def _release_slots(self, award: AwardAudit) -> None:
        lease_s = fetch_ms(award.announce, award.bid) / 1_000
        if award.requester in self.downloads.unproven_buyers and slow_download_ms(award.announce):
            self.leaser.leave(award.job)
        await trio.sleep(lease_s)
        other_uploads = self.jobs.keys() - self.downloads.awards.keys() - {award.job}
        if sum(job not in self.leaser.active_leases for job in other_uploads) >= SLOW_UPLOADS_MAX:
            cause = f"your upload takes over {lease_s:.0f} s, and it already waits for {SLOW_UPLOADS_MAX} slow uploads"
            raise Unfit(Reason.NO_DATA, f"{NO_DATA}: {cause}")
        self.leaser.leave(award.job)

    async def _revalidate_bid(self, award: AwardAudit) -> None:
        """Raise Unfit if we would no longer make this bid, for example because the buyer has spent its balance."""
        response = await self.quote(award.job, award.announce, award.requester)
        is_bid_stale = isinstance(response, NoBid) or (response is not None and response.price > award.bid.price)
        if is_bid_stale and len(self.leaser.active_leases) > 1 and not self._has_uniform_slots(award.job):
            raise Unfit(Reason.BUSY, "another job has taken the slot that the bid was for")
        if response is None:
            raise Unfit(Reason.PURSE, "the escrow account no longer exists on the chain")
        if isinstance(response, NoBid):
            raise Unfit(response.reason, response.hint, response.wait_s)
        if response.price > award.bid.price:
            raise Unfit(Reason.BID_EXPIRED, "the bid has expired")

    def _now_ms(self) -> int:
        return self.party.wire.clock.monotonic_ms()

    def _has_uniform_slots(self, job: JobId) -> bool:
        """Return whether all slots of the node have the same hardware as this job's slots."""
        leased_slot = self.leaser.group_of(job)[0]
        return all(
            (slot.kind, slot.fingerprint) == (leased_slot.kind, leased_slot.fingerprint)
            for slot in self.leaser.compute.slots
        )
