"""Describes a node's open jobs with their expected start and end, for its bids, its owner and other members."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from msgspec.structs import replace

from ...protocol.causes import shortened
from ...protocol.envelope.envelope import Signed
from ...protocol.errors import Refusal
from ...protocol.evidence.ranking import MB, AwardAudit
from ...protocol.job_kinds import traits
from ...protocol.limits import trade as limits
from ...protocol.limits.shared import MICRO
from ...protocol.messages.queue import QueueEntry, QueueList, QueueRequest, QueueState, TurnRequest
from ...protocol.order import decode_order
from ...protocol.slots import DeviceSlot
from ...protocol.units import JobId, ListedKind, NodeId
from ..data.weights import DownloadProgress
from ..wire.wire import Wire
from .awards.awarded_job import AwardedJob
from .awards.evictions import EVICTED
from .awards.queued_contracts import QueuedContracts
from .contract_run import ContractRun
from .queue.model_turns import ModelTurn, ModelTurns
from .queue.queue import JobQueue
from .queue.turn_order import Demand, ExpectedTime, ExpectedTurn, Ticket, after_work, forecast

SHORTEST_REST_MS = 1_000  # A job that holds a slot is expected to keep it at least this long.


@dataclass(slots=True)
class QueueListing:
    """Derives each job's state from the queue, the downloads and the contracts that have begun (`runs`)."""

    wire: Wire
    queue: JobQueue
    queued: QueuedContracts
    runs: Mapping[JobId, ContractRun]
    model_turns: ModelTurns
    downloading_awards: Mapping[JobId, AwardAudit] = field(default_factory=dict)  # These have no contract yet.
    _hub_bytes_per_s: int = limits.UPLINK_DEFAULT_BYTES_PER_S  # The latest speed that was seen.

    async def serve(self, signed: Signed[QueueRequest]) -> QueueList:
        """Answer a member's request for the queue, or a buyer's for one of its own jobs."""
        members = self.wire.members
        if signed.message.job is None:
            if not (members.has_list and members.admits(signed.sender)):
                raise Refusal("only the members of a private network can list a queue", peer=signed.sender)
            return self.report()
        entry = self.entry_of(JobId(signed.message.job))
        if entry is None or not self.queue.records.is_same_party(signed.sender, NodeId(entry.buyer)):
            return self._list(())
        return self._list((entry,))

    async def serve_turn(self, signed: Signed[TurnRequest]) -> QueueList:
        """Answer an evaluation's request for its turn with its entry."""
        job = self.model_turns.update(signed.sender, signed.message)
        entry = self._entry(job, signed.sender, "eval", "closed")
        if job in self.model_turns.evicted:
            return self._list((replace(entry, ending="evicted", reason=EVICTED),))
        return self._list((self.entry_of(job) or entry,))

    def entry_of(self, job: JobId, turns: Mapping[JobId, ExpectedTurn] | None = None) -> QueueEntry | None:
        """Return a job's status, or None if it is unknown.

        `turns` saves computing the forecast again for each job of a list.
        """
        if (model_turn := self.model_turns.by_job.get(job)) is not None:
            return self._with_times(self._evaluation_entry(job, model_turn), turns)
        run = self.runs.get(job)
        if run is not None and not (run.contract.closed or run.is_closing):
            return self._with_times(self._run_entry(run), turns)
        if (ending := self.queue.store.ending(job)) is not None:
            entry = self._entry(job, NodeId(ending.buyer), ending.kind, "closed")
            return replace(entry, reason=ending.reason, ending=ending.ending, validation_micro=ending.validation_micro)
        if (queued_job := self.queued.jobs.get(job)) is not None:
            return self._with_times(self._queued_entry(queued_job), turns)
        if (award := self.downloading_awards.get(job)) and (download := self._download_of(job)):
            return _with_download(self._entry(job, award.requester, award.announce.kind, "downloading"), download)
        if job in self._unresumed_jobs() and (record := self.queue.records.get(job)) is not None and record.order:
            order = decode_order(record.order)
            entry = self._entry(job, NodeId(record.requester), order.kind, "paused")
            if record.script is not None and record.script.starts and not order.survives_pause:
                return replace(entry, state="running", reason="the node's restart ended the script; its files follow")
            return replace(entry, reason="the node has just restarted")
        return None

    def report(self) -> QueueList:
        """Return the whole queue."""
        return self._list(self.entries()[: limits.QUEUE_LISTED_MAX])

    def _list(self, entries: tuple[QueueEntry, ...]) -> QueueList:
        reason = self.queue.why_paused()
        resumptions = [self._resumption(slot) for slot in self.queue.slots() if reason and not slot.failure]
        return QueueList(self.wire.clock.unix_ms(), entries, reason, min(resumptions).known_ms if resumptions else None)

    def entries(self) -> tuple[QueueEntry, ...]:
        """Return the open jobs: those that hold a slot first, and those that wait for one last."""
        turns = self.expected_turns()
        jobs = (*self.runs, *self.queued.jobs, *self._unresumed_jobs(), *self.model_turns.by_job)
        entries = (self.entry_of(job, turns) for job in jobs)
        open_entries = (entry for entry in entries if entry is not None and entry.state != "closed")
        return tuple(sorted(open_entries, key=lambda entry: (not entry.slots, entry.position)))

    def _unresumed_jobs(self) -> list[JobId]:
        """Return the jobs that a restart has interrupted, and whose contracts have not been read again yet."""
        records = self.queue.records
        return [job for job in self.queued.interrupted_jobs if job not in self.runs and records.holds_inputs(job)]

    def _entry(self, job: JobId, buyer: NodeId, kind: ListedKind, state: QueueState) -> QueueEntry:
        return QueueEntry(job, buyer, self.wire.members.home_of(buyer) or "", kind, state)

    def _download_of(self, job: JobId) -> DownloadProgress | None:
        return self.queue.records.data.weights.progress(job)

    def _run_entry(self, run: ContractRun) -> QueueEntry:
        status = run.status
        order = run.progress.order
        progress_ppm = min(MICRO, MICRO * (order.before + run.computed_units) // (order.before + order.units))
        entry = self._entry(run.job, run.contract.requester, order.kind, status.state)
        entry = replace(entry, reason=shortened(status.cause), progress_ppm=progress_ppm)
        if status.state == "running" and (download := self._download_of(run.job)):  # Its weights were deleted.
            return _with_download(entry, download)
        if status.state != "paused":
            return entry
        ticket = self.queue.tickets.get(run.job)
        return replace(entry, waits_for=run.faults.waits_for) if ticket is None else self._with_obstacle(entry, ticket)

    def _evaluation_entry(self, job: JobId, model_turn: ModelTurn) -> QueueEntry:
        reason = self.model_turns.pause_reason
        state: QueueState = "queued" if job in self.queue.tickets else "paused" if reason else "running"
        entry = self._entry(job, model_turn.buyer, "eval", state)
        return replace(entry, reason=reason, progress_ppm=model_turn.progress_ppm)

    def _queued_entry(self, queued_job: AwardedJob) -> QueueEntry:
        award = queued_job.award
        faults = queued_job.faults
        entry = self._entry(award.job, award.requester, award.announce.kind, "queued")
        if queued_job.ending is not None:  # The disk was too full to store this.
            return replace(entry, state="closed", ending=queued_job.ending[0], reason=shortened(queued_job.ending[1]))
        if faults.error is not None:
            return replace(entry, reason=shortened(faults.reason), waits_for=faults.waits_for)
        if award.job in self.queue.leases.by_job:
            activity = "trying the first step" if traits(entry.kind).is_tried_first else "starting"
            return replace(entry, state="running", reason=activity)
        if queued_job.state == "uploading":
            return replace(entry, state="uploading")
        if (download := self._download_of(award.job)) is not None:
            return _with_download(entry, download)
        return self._with_obstacle(entry, self.queue.tickets[award.job])

    def _with_obstacle(self, entry: QueueEntry, ticket: Ticket) -> QueueEntry:
        lacks_memory = self.queue.is_short_of_memory(ticket)
        return replace(entry, waits_for="memory" if lacks_memory else "", reason=self.queue.obstacle(ticket))

    def _with_times(self, entry: QueueEntry, turns: Mapping[JobId, ExpectedTurn] | None) -> QueueEntry:
        job = JobId(entry.job)
        if (lease := self.queue.leases.by_job.get(job)) is not None:
            start = self._unknown() if entry.state == "paused" else self._now()
            end = after_work(start, self._remaining_ms(job), self.queue.working_period, self._has_known_end(job))
            started_at_ms = None if entry.state == "paused" else lease.granted_at_ms or None
            return replace(entry, slots=lease.slots, starts_at_ms=started_at_ms, ends_at_ms=end.known_ms)
        if (turn := (self.expected_turns() if turns is None else turns).get(job)) is None:
            return entry
        return replace(entry, position=turn.position, starts_at_ms=turn.start.known_ms, ends_at_ms=turn.end.known_ms)

    # expected times -------------------------------------------------------------------------------------------------

    def ends_at_ms(self) -> int:
        """Return when the last waiting job with a known start should end, or 0 if there is none."""
        return max((turn.end.known_ms or 0 for turn in self.expected_turns().values()), default=0)

    def expected_turns(self, *new_tickets: Ticket) -> dict[JobId, ExpectedTurn]:
        """Return the forecast for all waiting jobs, as if `new_tickets` were among them."""
        queue = self.queue
        tickets = [
            ticket for ticket in (*queue.tickets.values(), *new_tickets) if ticket.job not in queue.leases.by_job
        ]
        if not tickets:
            return {}
        slots = queue.slots()
        now = self._now()
        demands = {}
        for ticket in tickets:
            candidates, count = queue.candidates(ticket, slots)
            work_ms = ticket.work_ms or self._remaining_ms(ticket.job)
            delay_ms = None if queue.lacks_memory(ticket, candidates) else self._download_ms(ticket)
            ready = self._unknown() if delay_ms is None else ExpectedTime(now.at_ms + delay_ms)
            demands[ticket] = Demand(
                [slot.name for slot in candidates], count, work_ms, ready, self._has_known_end(ticket.job, ticket)
            )
        free_times = {slot.name: self.free_time(slot) for slot in slots}
        return forecast(demands, queue.store.last_turns, free_times, queue.working_period)

    def _download_ms(self, ticket: Ticket) -> int | None:
        """Return how long a job's weights still take to arrive, or None if that is unknown."""
        if ticket.announce is None:
            return 0
        job = ticket.job
        hub_mb = ticket.announce.hub_mb
        if job not in self.queued.jobs or self.queued.jobs[job].state == "uploading":
            if not hub_mb:
                return 0
            # An announce does not name its model, so one of the same size is taken to be the same.
            if (earlier_job := self.queued.jobs_by_hub_mb.get(hub_mb)) is None:
                return 1_000 * hub_mb * MB // self._hub_bytes_per_s
            job = earlier_job
        if (download := self._download_of(job)) is None:
            return 0
        if download.waits_for:
            return None
        self._hub_bytes_per_s = download.bytes_per_s or self._hub_bytes_per_s
        return 1_000 * (download.total_bytes - download.done_bytes) // self._hub_bytes_per_s

    def free_time(self, slot: DeviceSlot) -> ExpectedTime:
        """Return when the job that holds a slot should end. Conversations give way, so they do not count."""
        if self._unresumed_jobs():
            return self._unknown()
        jobs = [job for job, lease in self.queue.leases.on(slot).items() if not lease.is_conversation]
        remaining_ms = max(map(self._remaining_ms, jobs), default=0)
        is_known = all(map(self._has_known_end, jobs))
        return after_work(self._resumption(slot), remaining_ms, self.queue.working_period, is_known)

    def _has_known_end(self, job: JobId, ticket: Ticket | None = None) -> bool:
        """Return whether a job's remaining time is an estimate. That of a script is only its limit."""
        if job in self.model_turns.by_job:
            return False
        if (run := self.runs.get(job)) is not None:
            return not run.traits.counts_seconds
        ticket = ticket or self.queue.tickets.get(job)
        return ticket is None or ticket.announce is None or not traits(ticket.announce.kind).counts_seconds

    def _resumption(self, slot: DeviceSlot) -> ExpectedTime:
        """Return when the owner allows work on a slot."""
        if not self.queue.pause_reason((slot,)):
            return self._now()
        at_ms = self.queue.resumes_at_ms(slot.name)
        return self._unknown() if at_ms is None else max(self._now(), ExpectedTime(at_ms))

    def _remaining_ms(self, job: JobId) -> int:
        """Return how long a job still needs its slots, by its measured speed or else by its bid."""
        if (run := self.runs.get(job)) is None:
            ticket = self.queue.tickets.get(job)
            return limits.LONG_WORK_MS if ticket is None else max(SHORTEST_REST_MS, ticket.work_ms)
        units = run.progress.order.units
        bid_ms = 1_000 * run.contract.terms.work_slots * self.queue.records.chain.slot_s
        unit_ms = run.progress.step_time_us / 1_000 or bid_ms / units
        return max(SHORTEST_REST_MS, round(unit_ms * (run.last_units - run.computed_units)))

    def _now(self) -> ExpectedTime:
        return ExpectedTime(self.wire.clock.unix_ms())

    def _unknown(self) -> ExpectedTime:
        return ExpectedTime(self.wire.clock.unix_ms() + limits.UNKNOWN_START_MS, is_known=False)


def _with_download(entry: QueueEntry, download: DownloadProgress) -> QueueEntry:
    return replace(
        entry,
        state="downloading",
        downloaded_bytes=download.done_bytes,
        download_bytes=download.total_bytes,
        bytes_per_s=download.bytes_per_s,
        waits_for=download.waits_for,
        reason=shortened(download.cause),
    )
