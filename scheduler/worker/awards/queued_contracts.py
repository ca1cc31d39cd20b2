"""Takes a member's job from its award to its first turn: upload, start, download of the weights, wait and trial.

The contract is open meanwhile, so the buyer may leave. Nothing has been computed, so any failure closes it free of
charge. A waiting job sends no reports, and one chain request watches all of them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Literal

import trio

from ....protocol.bounded_dict import BoundedDict
from ....protocol.causes import shortened
from ....protocol.contract.accounts import Contract
from ....protocol.contract.instructions import Close
from ....protocol.contract.money import largest_deposit
from ....protocol.errors import ChainReset, CyxError, DiskFull, LocalError, OrderAtFault
from ....protocol.evidence.ranking import MB, AwardAudit, audit
from ....protocol.hub import HubFile
from ....protocol.limits import trade as limits
from ....protocol.limits.deal import REPORT_S
from ....protocol.messages.deal import Update
from ....protocol.messages.queue import QueueEnding
from ....protocol.messages.trade import Reason
from ....protocol.order import decode_order
from ....protocol.ports.compute import Order
from ....protocol.ports.hub import HubFailed
from ....protocol.units import JobId
from ...contract.records import HOLDS_INPUTS
from ...contract.watcher import NO_JOB, FollowedContract
from ...data.service import gather_order
from ...wire.protocols import UPDATE
from ...wire.supervision import plain_nursery, supervised
from ..bidding.bidding import Bidder
from ..bidding.quoting import Unfit
from ..queue.queue import JobQueue, working_disk_mb
from ..queue.queue_store import StoredJob
from ..queue.turn_order import Ticket
from ..training.faults import Faults
from ..training.session import SessionHandle
from .awards import check_access, fetch
from .contract_start import start_contract
from .evictions import check_not_evicted
from .trial import run_trial


@dataclass(slots=True)
class QueuedJob:
    """A job that has not passed its trial yet."""

    award: AwardAudit
    ticket: Ticket
    faults: Faults
    timeouts: int = 0  # How many trials were too slow.
    state: Literal["uploading", "downloading", "queued"] = "uploading"
    arriving_until_s: float = 0.0  # Later jobs do not pass this one before that time.
    last_fitted_s: float = field(default_factory=trio.current_time)  # When the node last had slots for it.
    blob_sizes: dict[str, int] | None = None  # The buyer's data by CID, once it is stored.
    hub_files: tuple[HubFile, ...] = ()
    ending: tuple[QueueEnding, str] | None = None  # Why the contract is being closed.
    wait_scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    trial_scope: trio.CancelScope = field(default_factory=trio.CancelScope)


class QueuedContracts:
    """The jobs that wait for their first turn. `engage` carries out a contract whose trial has passed."""

    def __init__(
        self, queue: JobQueue, bidder: Bidder, engage: Callable[[Contract, Order, SessionHandle], Awaitable[None]]
    ) -> None:
        self._queue = queue
        self._bidder = bidder
        self._engage = engage
        self._records = queue.records
        self._chain = queue.records.chain
        self._party = bidder.party
        self._is_watching = False
        self.jobs = dict[JobId, QueuedJob]()
        self.jobs_by_hub_mb = BoundedDict[int, JobId](limits.QUEUED_JOBS_MAX)  # The latest job of each model size.
        self._restored_jobs = self._load()
        unfinished_jobs = (JobId(key.removeprefix(HOLDS_INPUTS)) for key, _ in self._party.journal.items(HOLDS_INPUTS))
        self.interrupted_jobs = [job for job in unfinished_jobs if job not in self.jobs]  # They began before a restart.
        queue.is_restoring = bool(self._restored_jobs or self.interrupted_jobs)

    def close(self, job: JobId, ending: QueueEnding, reason: str) -> bool:
        """Close a job's contract free of charge. Return False if the job is unknown or has begun to compute."""
        if (entry := self.jobs.get(job)) is None:
            return False
        if entry.ending is None:
            entry.ending = ending, reason
            self._queue.record_ending(job, entry.award.requester, ending, reason)
            self._queue.tickets.pop(job, None)
            entry.wait_scope.cancel()
        return True

    def interrupt_trials(self, slots: Container[str]) -> None:
        """Send the jobs whose trial runs on these slots back to the head of the queue."""
        for job, lease in self._bidder.active_leases.items():
            if job in self.jobs and any(name in slots for name in lease.slots):
                self.jobs[job].trial_scope.cancel()

    def _is_almost_ready(self, job: JobId) -> bool:
        entry = self.jobs[job]
        if entry.state == "uploading":
            return trio.current_time() < entry.arriving_until_s
        weights = self._records.data.weights
        return entry.state == "queued" or not (weights.progress(job) or weights.missing_bytes(entry.hub_files))

    # entering the queue ---------------------------------------------------------------------------------------------

    async def run_award(self, award: AwardAudit) -> None:
        """Queue an awarded job, and return when its contract is closed. Raise Unfit if no contract was started."""
        entry = self._add(award)
        try:
            await self._store_order(entry)
            contract = await start_contract(self._party, award)
        except CyxError:
            self._forget(entry)
            raise
        self._chain.reached(award.job, "queued")
        await self._run(entry, contract)

    def _add(self, award: AwardAudit) -> QueuedJob:
        work_ms = award.bid.work_ms - award.bid.upload_ms
        ticket = self._queue.new_ticket(award.job, award.requester, award.announce, work_ms)
        ticket.is_almost_ready = partial(self._is_almost_ready, award.job)
        self._queue.tickets[award.job] = ticket
        self.jobs[award.job] = QueuedJob(award, ticket, Faults(award.job, self._bidder.compute_mode))
        return self.jobs[award.job]

    async def _store_order(self, entry: QueuedJob) -> None:
        """Download the buyer's data, and store the job so that it survives a power cut."""
        award = entry.award
        entry.arriving_until_s = trio.current_time() + limits.ARRIVING_S
        try:
            with entry.wait_scope:
                order = await fetch(self._party.wire, self._records.data, award, is_queued=True)
                check_not_evicted(self._party, award.requester, order.encoded)
                entry.arriving_until_s = trio.current_time() + limits.ARRIVING_S
                self._records.open(award.job, award.requester, award.worker, order=order.encoded)
                self._read_order(entry)
                for cid in order.blobs:
                    await self._records.data.of_buyer(award.requester).blobs.sync(cid)
                self._queue.store.save(award.job, StoredJob(award.raw, entry.ticket.arrival))
        except LocalError as error:
            raise Unfit(Reason.DISK, str(error)) from None
        if entry.ending is not None:
            raise Unfit(Reason.DRAINING, entry.ending[1])
        entry.wait_scope = trio.CancelScope()

    def _read_order(self, entry: QueuedJob) -> None:
        record = self._records.of(entry.award.job)
        order = decode_order(record.order)
        blobs = self._records.data_for(record).blobs
        entry.blob_sizes = {cid: blobs.size(cid) or 0 for cid in order.blobs}
        entry.hub_files = tuple(order.hub_files)

    def _load(self) -> list[QueuedJob]:
        """Put the stored jobs back into the queue, before any new job can arrive."""
        store = self._queue.store
        store.prune_endings()
        for job, stored_job in store.jobs():
            try:
                award = audit(stored_job.award, self._party.wire.genesis, self._party.ledger.program)
                record = self._records.get(job)
            except CyxError as error:  # For example, the award belongs to another network.
                self._chain.warn(job, f"a queued job cannot be restored: {error}")
                continue
            entry = self._add(award)
            entry.state = "downloading"
            entry.ticket.arrival = stored_job.arrival
            entry.ticket.had_turn = stored_job.had_turn
            if (stored_ending := store.ending(job)) is not None:
                self.close(job, stored_ending.ending, stored_ending.reason)
            elif record is None:
                self.close(job, "node", "this node has lost the job's order")
            else:
                self._read_order(entry)
        return sorted(self.jobs.values(), key=lambda entry: entry.ticket.arrival)

    async def resume(self) -> None:
        """Continue the stored jobs. Call this after the worker has resumed the contracts that had begun."""
        while self._restored_jobs:
            entry = self._restored_jobs.pop(0)
            contract = await self._chain.read(entry.award.job)
            self._party.nursery.start_soon(supervised, entry.award.job, self._resume, entry, contract)
        if self._queue.is_restoring:
            await trio.sleep(limits.QUEUE_RESTORE_S)
            self._queue.is_restoring = False
            self.interrupted_jobs.clear()
            self._queue.dispatch()

    async def _resume(self, entry: QueuedJob, contract: Contract | None) -> None:
        if contract is None:  # The start may have been sent just before the crash.
            entry.state = "uploading"
            await trio.sleep(limits.START_RESEND_S)
            contract = await self._chain.read(entry.award.job)
        if contract is None or contract.closed or contract.worker != self._party.me:
            return self._forget(entry)
        await self._run(entry, contract)

    # waiting --------------------------------------------------------------------------------------------------------

    async def _run(self, entry: QueuedJob, contract: Contract) -> None:
        job = contract.job
        followed = FollowedContract(self._chain, contract)
        if not self._is_watching:
            self._is_watching = True
            self._party.nursery.start_soon(supervised, NO_JOB, self._watch)
        self._close_if_unwanted(entry, contract)
        with entry.wait_scope:
            await trio.lowlevel.checkpoint_if_cancelled()
            await supervised(job, self._download_and_take_turn, entry, followed)
        is_queued = self.close(job, "node", "the node failed to start the job; its log has the cause")
        self._bidder.leave(job)
        if is_queued and entry.ending is not None:
            reason = entry.ending[1]
            self._queue.dispatch()
            self._chain.reached(job, "gave up", reason)
            await self._tell_buyer(entry, reason)
            await followed.refresh()
            await followed.commit(Close(job), done=lambda contract: False)
            self._forget(entry)
            await self._tell_buyer(entry)

    async def _download_and_take_turn(self, entry: QueuedJob, followed: FollowedContract) -> None:
        award = entry.award
        data = self._records.data
        entry.state = "downloading"
        self.jobs_by_hub_mb[award.announce.hub_mb] = award.job
        try:
            is_download_needed = bool(data.weights.missing_bytes(entry.hub_files))
            await data.weights.fetch(award.job, entry.hub_files, working_bytes=MB * working_disk_mb(award.announce))
            await check_access(data, award, decode_order(self._records.of(award.job).order))
            entry.state = "queued"
            if is_download_needed:
                self._party.nursery.start_soon(self._tell_buyer, entry)
            await self._take_turn(entry, followed)
        except CyxError as error:
            self.close(award.job, _ending_of(error, award), str(error))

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

    def _close_if_unwanted(self, entry: QueuedJob, contract: Contract | None) -> None:
        job = entry.award.job
        if contract is not None and contract.notice_slot:
            self.close(job, "cancelled", "the buyer gave notice")
        elif contract is None or contract.closed:
            self.close(job, "node", "the contract is no longer open on the chain")
        elif not self._party.wire.members.admits(contract.requester):
            self.close(job, "evicted", "the buyer is no longer a member of the network")
        elif self._queue.candidates(entry.ticket, self._queue.slots())[0]:
            entry.last_fitted_s = trio.current_time()
        elif trio.current_time() - entry.last_fitted_s > limits.HARDWARE_GONE_S:
            self.close(job, "node", "this node no longer has the hardware that the job needs")

    async def _tell_buyer(self, entry: QueuedJob, reason: str = "") -> None:
        """Tell a buyer that is online that its job's state has changed."""
        wire = self._party.wire
        update = wire.seal(Update(entry.award.job, shortened(reason)))
        with suppress(CyxError):
            await wire.transport.request(entry.award.requester, UPDATE, update, timeout_s=REPORT_S)

    # leaving the queue ----------------------------------------------------------------------------------------------

    async def _take_turn(self, entry: QueuedJob, followed: FollowedContract) -> None:
        """Run the trial at the job's turn, and then the contract. A pause or a fault only delays the trial."""
        job = entry.award.job
        while job in self.jobs:
            await self._queue.wait_for_turn(job)
            with trio.CancelScope() as entry.trial_scope:
                try:
                    async with plain_nursery() as nursery:
                        await self._try_and_engage(entry, followed, nursery)
                        nursery.cancel_scope.cancel()
                except CyxError as error:
                    await self._wait_to_retry(entry, error)
            self._bidder.leave(job)
            await trio.lowlevel.checkpoint_if_cancelled()

    async def _wait_to_retry(self, entry: QueuedJob, error: CyxError) -> None:
        """Wait for the next trial after a failed one, or raise `error` if there will be none."""
        policy = self._party.policy
        if _ending_of(error, entry.award) == "order":
            raise error
        if isinstance(error, Unfit) and error.reason == Reason.SLOW and not policy.limits_speed:
            entry.timeouts += 1
            return self._chain.warn(entry.award.job, f"the trial is repeated with more time: {error}")
        entry.faults.record(error, policy)
        if entry.faults.is_exhausted:
            raise error
        await trio.sleep_until(entry.faults.retry_at_s)

    async def _try_and_engage(self, entry: QueuedJob, followed: FollowedContract, nursery: trio.Nursery) -> None:
        award = entry.award
        job = award.job
        bidder = self._bidder
        entry.faults.error = None
        with self._chain.unless_unreachable():
            self._close_if_unwanted(entry, await followed.refresh())
        data = self._records.data_of(job, award.requester)
        order = await gather_order(data, job, self._records.of(job).order, (award.requester,))
        if entry.ending or self._queue.pause_reason(bidder.group_of(job)):
            return
        handle = await run_trial(bidder, award, replace(order, mode=entry.faults.mode), nursery, entry.timeouts)
        await trio.lowlevel.checkpoint_if_cancelled()
        self._queue.store.delete(job)
        del self.jobs[job]
        del self._queue.tickets[job]
        bidder.active_leases[job].stake = largest_deposit(award.terms, bidder.config)
        bidder.begin(job, award.announce, award.bid.work_ms)
        nursery.start_soon(self._tell_buyer, entry)
        await supervised(job, self._engage, followed.contract, order, handle)

    def _forget(self, entry: QueuedJob) -> None:
        """Remove a job that has no open contract, and let its data expire."""
        job = entry.award.job
        del self.jobs[job]
        self._queue.tickets.pop(job, None)
        self._queue.dispatch()
        with suppress(LocalError):  # With a full disk, the next start removes the job.
            self._records.release_inputs(lambda other_job: other_job == job)
            self._queue.store.delete(job)


def _ending_of(error: CyxError, award: AwardAudit) -> QueueEnding:
    """Classify a failure before a job's first step, so that the buyer knows whether another node could succeed."""
    if isinstance(error, HubFailed):
        return "gated" if award.announce.access else "hub"
    if isinstance(error, Unfit):
        return "order" if error.reason in (Reason.ORDER, Reason.FEE) else "node"
    if isinstance(error, LocalError):
        return "node" if isinstance(error, ChainReset | DiskFull) or error.field == "disk" else "order"
    return "order" if isinstance(error, OrderAtFault) else "node"
