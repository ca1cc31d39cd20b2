"""Keeps members' jobs until their first turn: stores them, restores them after a restart, and closes unwanted ones.

The contract is open meanwhile, so the buyer may leave. Nothing has been computed, so any failure closes it free of
charge. A waiting job sends no reports, and one chain request watches all of them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Mapping
from contextlib import suppress
from functools import partial

import trio

from ....protocol.bounded_dict import BoundedDict
from ....protocol.causes import shortened
from ....protocol.contract.accounts import Contract
from ....protocol.contract.money import largest_deposit
from ....protocol.errors import CyxError, LocalError
from ....protocol.evidence.ranking import MB, AwardAudit
from ....protocol.evidence.stored_award import read_stored_award
from ....protocol.limits import trade as limits
from ....protocol.limits.deal import REPORT_S
from ....protocol.messages.deal import Update
from ....protocol.messages.queue import QueueEnding
from ....protocol.messages.trade import Reason
from ....protocol.order import decode_order
from ....protocol.ports.compute import ComputeMode, Order
from ....protocol.units import JobId, JobKind
from ...contract.watcher import NO_JOB, FollowedContract
from ...data.service import gather_order
from ...wire.party import Party
from ...wire.protocols import UPDATE
from ...wire.supervision import supervised
from ..bidding.leaser import SlotLeaser
from ..extension import KindService
from ..queue.queue import JobQueue, working_disk_mb
from ..queue.queue_store import StoredJob
from ..queue.turn_order import Ticket
from ..training.faults import Faults
from ..training.limits import ComputeLimits
from .awarded_job import AwardedJob
from .order_fetch import fetch_order

Serve = Callable[[AwardedJob], Awaitable[None]]


class QueuedContracts:
    """The jobs that wait for their first turn. `check_award` raises Unfit if the queue no longer takes a job."""

    def __init__(
        self,
        queue: JobQueue,
        party: Party,
        leaser: SlotLeaser,
        compute_mode: ComputeMode,
        compute_limits: ComputeLimits,
        check_award: Callable[[AwardAudit], Awaitable[None]],
    ) -> None:
        self._queue = queue
        self._leaser = leaser
        self._compute_mode = compute_mode
        self._compute_limits = compute_limits
        self._check_award = check_award
        self._records = queue.records
        self._chain = queue.records.chain
        self._party = party
        self._is_watching = False
        self.data = queue.records.data
        self.kind_services: Mapping[JobKind, KindService] = {}
        self.jobs = dict[JobId, AwardedJob]()
        self.jobs_by_hub_mb = BoundedDict[int, JobId](limits.QUEUED_JOBS_MAX)  # The latest job of each model size.
        self._restored_jobs = self._load()
        unfinished_jobs = self._records.open_jobs()
        self.interrupted_jobs = [job for job in unfinished_jobs if job not in self.jobs]  # They began before a restart.
        queue.is_restoring = bool(self._restored_jobs or self.interrupted_jobs)

    def close(self, job: JobId, ending: QueueEnding, reason: str) -> bool:
        """Close a job's contract free of charge. Return False if the job is unknown or has begun to compute."""
        if (entry := self.jobs.get(job)) is None:
            return False
        if entry.ending is None:
            entry.abort(ending, reason)
            self._queue.record_ending(job, entry.award.requester, ending, reason)
            self._queue.tickets.pop(job, None)
        return True

    def interrupt_trials(self, slots: Container[str]) -> None:
        """Send the jobs whose trial runs on these slots back to the head of the queue."""
        for job, lease in self._leaser.active_leases.items():
            if job in self.jobs and any(name in slots for name in lease.slots):
                self.jobs[job].trial_scope.cancel()

    def _is_almost_ready(self, job: JobId) -> bool:
        entry = self.jobs[job]
        if entry.state == "uploading":
            return trio.current_time() < entry.arriving_until_s
        weights = self.data.weights
        return entry.state == "ready" or not (weights.progress(job) or weights.missing_bytes(entry.hub_files))

    # entering the queue ---------------------------------------------------------------------------------------------

    async def receive_order(self, entry: AwardedJob) -> None:
        """Queue a job, download the buyer's data, and store both so that they survive a power cut."""
        award = entry.award
        await self._check_award(award)
        ticket = self._add(entry)
        entry.arriving_until_s = trio.current_time() + limits.ARRIVING_S
        service = self.kind_services.get(award.announce.kind)
        admission = None if service is None else service.admission(award)
        order = await fetch_order(self._party, self.data, entry, None if admission is None else admission.check)
        entry.arriving_until_s = trio.current_time() + limits.ARRIVING_S
        self._records.open(award.job, award.requester, award.worker, order=order.encoded)
        self._measure_blobs(entry)
        if admission is not None:
            await admission.complete()
        for cid in decode_order(order.encoded).blobs:
            await self.data.of_buyer(award.requester).blobs.sync(cid)
        self._queue.store.save(award.job, StoredJob(award.raw, ticket.arrival))

    def _add(self, entry: AwardedJob) -> Ticket:
        award = entry.award
        work_ms = award.bid.work_ms - award.bid.upload_ms
        ticket = self._queue.new_ticket(award.job, award.requester, award.announce, work_ms)
        ticket.is_almost_ready = partial(self._is_almost_ready, award.job)
        self._queue.tickets[award.job] = ticket
        self.jobs[award.job] = entry
        return ticket

    def _measure_blobs(self, entry: AwardedJob) -> None:
        blobs = self._records.data_for(self._records.of(entry.award.job)).blobs
        entry.blob_sizes = {cid: blobs.size(cid) or 0 for cid in decode_order(entry.encoded_order).blobs}

    def _load(self) -> list[AwardedJob]:
        """Put the stored jobs back into the queue, before any new job can arrive."""
        store = self._queue.store
        store.prune_endings()
        for job, stored_job in sorted(store.jobs(), key=lambda item: item[1].arrival):
            try:
                award = read_stored_award(stored_job.award, self._party.wire.genesis, self._party.ledger.program)
                record = self._records.get(job)
            except CyxError as error:  # For example, the award belongs to another network.
                self._chain.warn(job, f"a queued job cannot be restored: {error}")
                continue
            faults = Faults(job, self._compute_mode, self._compute_limits.retry_delays_s)
            entry = AwardedJob(award, faults, self._compute_limits, is_queued=True, state="downloading")
            ticket = self._add(entry)
            ticket.arrival = stored_job.arrival
            ticket.had_turn = stored_job.had_turn
            if (stored_ending := store.ending(job)) is not None:
                self.close(job, stored_ending.ending, stored_ending.reason)
            elif record is None:
                self.close(job, "node", "this node has lost the job's order")
            else:
                entry.set_order(record.order)
                self._measure_blobs(entry)
        return list(self.jobs.values())

    async def resume(self, serve: Serve) -> None:
        """Continue the stored jobs. Call this after the worker has resumed the contracts that had begun."""
        while self._restored_jobs:
            entry = self._restored_jobs.pop(0)
            contract = await self._chain.read(entry.award.job)
            self._party.nursery.start_soon(supervised, entry.award.job, self._resume, entry, contract, serve)
        if self._queue.is_restoring:
            await trio.sleep(limits.QUEUE_RESTORE_S)
            self._queue.is_restoring = False
            self.interrupted_jobs.clear()
            self._queue.dispatch()

    async def _resume(self, entry: AwardedJob, contract: Contract | None, serve: Serve) -> None:
        if contract is None:  # The start may have been sent just before the crash.
            entry.state = "uploading"
            await trio.sleep(limits.START_RESEND_S)
            contract = await self._chain.read(entry.award.job)
        if contract is None or contract.closed or contract.worker != self._party.me:
            return self._forget(entry)
        entry.contract = contract
        await serve(entry)

    # waiting --------------------------------------------------------------------------------------------------------

    async def download_weights(self, entry: AwardedJob) -> None:
        """Begin to watch a job's contract, and download its hub files."""
        award = entry.award
        self._chain.reached(award.job, "queued")
        if not self._is_watching:
            self._is_watching = True
            self._party.nursery.start_soon(supervised, NO_JOB, self._watch)
        self._close_if_unwanted(entry, entry.contract)
        await trio.lowlevel.checkpoint_if_cancelled()
        self.jobs_by_hub_mb[award.announce.hub_mb] = award.job
        is_download_needed = bool(self.data.weights.missing_bytes(entry.hub_files))
        await self.data.weights.fetch(award.job, entry.hub_files, working_bytes=MB * working_disk_mb(award.announce))
        if is_download_needed:
            self._party.nursery.start_soon(self._tell_buyer, entry)

    async def _watch(self) -> None:
        """Look for notices, which a buyer may have given while it could not reach this node."""
        try:
            while self.jobs:
                await trio.sleep(limits.QUEUE_READ_S)
                contracts = await self._chain.ask(self._party.ledger.contracts, self._party.me)
                listed = {contract.job: contract for contract in contracts}
                for job, entry in list(self.jobs.items()):
                    if entry.state != "uploading":  # The listing may be older than the contract.
                        self._close_if_unwanted(entry, listed.get(job) or await self._chain.read(job))
        finally:
            self._is_watching = False

    def _close_if_unwanted(self, entry: AwardedJob, contract: Contract | None) -> None:
        job = entry.award.job
        if (ticket := self._queue.tickets.get(job)) is None or job not in self.jobs:  # It is closing, or has begun.
            return
        if contract is not None and contract.notice_slot:
            self.close(job, "cancelled", "the buyer gave notice")
        elif contract is None or contract.closed:
            self.close(job, "node", "the contract is no longer open on the chain")
        elif not self._party.wire.members.admits(contract.requester):
            self.close(job, "evicted", "the buyer is no longer a member of the network")
        elif self._queue.candidates(ticket, self._queue.slots())[0]:
            entry.last_fitted_s = trio.current_time()
        elif trio.current_time() - entry.last_fitted_s > limits.HARDWARE_GONE_S:
            self.close(job, "node", "this node no longer has the hardware that the job needs")

    async def _tell_buyer(self, entry: AwardedJob, reason: str = "") -> None:
        """Tell a buyer that is online that its job's state has changed."""
        wire = self._party.wire
        update = wire.seal(Update(entry.award.job, shortened(reason)))
        with suppress(CyxError):
            await wire.transport.request(entry.award.requester, UPDATE, update, timeout_s=REPORT_S)

    # leaving the queue ----------------------------------------------------------------------------------------------

    async def take_turn(self, entry: AwardedJob) -> Order:
        """Wait until a job holds slots that are not paused, and return its order."""
        award = entry.award
        job = award.job
        while True:
            self._leaser.leave(job)  # After a pause or a failed trial, the turn is given out again.
            await self._queue.wait_for_turn(job)
            entry.faults.error = None
            with self._chain.unless_unreachable():
                entry.contract = await self._followed(entry).refresh()
                self._close_if_unwanted(entry, entry.contract)
            data = self._records.data_of(job, award.requester)
            order = await gather_order(data, job, entry.encoded_order, (award.requester,))
            await trio.lowlevel.checkpoint_if_cancelled()
            if not self._queue.pause_reason(self._leaser.group_of(job)):
                return order

    async def wait_to_retry(self, entry: AwardedJob, error: CyxError) -> None:
        """Wait for the next trial after a failed one, or raise `error` if there will be none."""
        unfit, ending = entry.classify(error)
        if ending == "order":
            raise error
        if unfit.reason == Reason.SLOW and not entry.limits.limits_speed:
            entry.timeouts += 1
            return self._chain.warn(entry.award.job, f"the trial is repeated with more time: {error}")
        entry.faults.record(error)
        if entry.faults.is_exhausted:
            raise error
        await trio.sleep_until(entry.faults.retry_at_s)

    def confirm_trial(self, entry: AwardedJob) -> None:
        """Take a job that has passed its trial out of the queue."""
        job = entry.award.job
        self._queue.store.delete(job)
        del self.jobs[job]
        del self._queue.tickets[job]
        self._leaser.active_leases[job].stake = largest_deposit(entry.award.terms, self._leaser.config)
        self._party.nursery.start_soon(self._tell_buyer, entry)

    async def remove(self, entry: AwardedJob) -> None:
        """Remove a job unless it has begun to compute, and close its contract if it has one."""
        job = entry.award.job
        if job not in self.jobs:
            return
        if entry.contract is None:
            return self._forget(entry)
        self.close(job, "node", "the node failed to start the job; its log has the cause")
        assert entry.ending is not None
        reason = entry.ending[1]
        self._queue.dispatch()
        self._chain.reached(job, "gave up", reason)
        await self._tell_buyer(entry, reason)
        followed = self._followed(entry)
        await followed.refresh()
        await followed.close()
        self._forget(entry)
        await self._tell_buyer(entry)

    def _followed(self, entry: AwardedJob) -> FollowedContract:
        assert entry.contract is not None, "a queued job waits for its turn only with a contract"
        return FollowedContract(self._chain, entry.contract)

    def _forget(self, entry: AwardedJob) -> None:
        """Remove a job that has no open contract, and let its data expire."""
        job = entry.award.job
        del self.jobs[job]
        self._queue.tickets.pop(job, None)
        self._queue.dispatch()
        with suppress(LocalError):  # With a full disk, the next start removes the job.
            self._records.release_inputs(lambda other_job: other_job == job)
            self._queue.store.delete(job)
