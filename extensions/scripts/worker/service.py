"""Decides which scripts a node bids for, opens their sessions, and ends them if the owner's consent is withdrawn."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial

import trio
from msgspec.structs import replace

from ....common.text import duration_text
from ....protocol.contract.footprint import disk_mb
from ....protocol.errors import DiskFull, LocalError
from ....protocol.evidence.ranking import AwardAudit
from ....protocol.limits import scripts as limits
from ....protocol.limits.deal import SHORTAGE_BACKOFF_S
from ....protocol.limits.shared import MICRO
from ....protocol.messages.trade import Announce, Decline, Reason
from ....protocol.order import ScriptOrder, decode_order
from ....protocol.ports.compute import BatchDone, Order, WorkSession
from ....protocol.scripts import ScriptExit
from ....protocol.units import JobId, NodeId
from ....scheduler.contract.records import ContractStore
from ....scheduler.contract.stored_script import StoredScript
from ....scheduler.contract.watcher import NO_JOB, backoff
from ....scheduler.wire.party import Party
from ....scheduler.wire.supervision import supervised
from ....scheduler.worker.extension import KindContext
from ..ports import ScriptConsent, ScriptSandbox
from .admission import ScriptAdmission
from .file_server import FileServer
from .kept_folders import KeptFolders
from .lent_folders import missing_folder, serve_lent_folders, withdrawal_text
from .output import OutputServer
from .session import ScriptSession

WITHDRAWN = "the worker's owner no longer allows this member's scripts"
CLOSED = "the job's contract was closed before the script had ended"


async def _ignore_progress(event: BatchDone) -> None:
    """A closed contract has no progress to report."""


@dataclass(slots=True)
class ScriptService:
    """The `KindService` of script jobs."""

    consent: ScriptConsent
    sandbox: ScriptSandbox
    context: KindContext
    party: Party = field(init=False)
    records: ContractStore = field(init=False)
    folders: KeptFolders = field(init=False)
    _output: OutputServer = field(init=False)
    _open_jobs: dict[JobId, tuple[NodeId, StoredScript]] = field(default_factory=dict)
    _sessions: dict[JobId, ScriptSession] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.party = self.context.party
        self.records = self.context.records
        self.folders = KeptFolders(self.records, self.sandbox)
        self._output = OutputServer(self.party, self.records, self.sandbox)

    def start(self) -> None:
        """Begin to serve, and deal with the folders of the jobs that ended before a restart."""
        self.records.release_listeners.append(self.folders.discard)
        self._output.start()
        serve_lent_folders(self.party.wire, self.consent)
        FileServer(self.party, self.records, self.sandbox, self.folders).start()
        for job in self.records.open_jobs():
            if (record := self.records.get(job)) is not None and record.script is not None:
                self.watch(job, NodeId(record.requester), record.script)
        for job in self.sandbox.jobs():
            if job not in self._open_jobs:
                self.party.nursery.start_soon(supervised, job, self._clear_away, job)

    def why_declined(self, buyer: NodeId, announce: Announce) -> Decline | None:
        """Return why this node does not bid for a script, or None.

        A job with the default time limit accepts a lower one, since its buyer has not said how long it needs.
        """
        consent = self.consent
        if not self.party.policy.runs_scripts:
            return Decline(Reason.CONSENT, "scripts run only on a network with a member list")
        if announce.min_jury:
            return Decline(Reason.CONSENT, "no juror can verify a script")
        if refusal := consent.why_refused(buyer):
            return refusal
        if obstacle := self.sandbox.obstacle:
            return Decline(Reason.CONSENT, obstacle)
        if consent.time_limit_s < announce.units != limits.TIME_LIMIT_DEFAULT_S:
            limit = duration_text(consent.time_limit_s)
            return Decline(Reason.SCRIPT_TIME_LIMIT, f"its owner limits a script to {limit}")
        needed_mb = disk_mb(announce.kind, announce.data_mb, 0, announce.units)
        shortage = self.folders.why_no_room(MICRO * needed_mb, MICRO * announce.data_mb)
        return Decline(Reason.UNFETCHED_RESULTS, shortage) if shortage else None

    def admission(self, award: AwardAudit) -> ScriptAdmission:
        return ScriptAdmission(award, self.consent, self.sandbox, self.context, self.watch)

    def watch(self, job: JobId, buyer: NodeId, script: StoredScript) -> None:
        """Keep an open job under the owner's consent until it ends."""
        if not self._open_jobs:
            self.party.nursery.start_soon(supervised, NO_JOB, self._watch_open_jobs)
        self._open_jobs[job] = buyer, script

    async def _watch_open_jobs(self) -> None:
        """End the jobs that have lost the owner's consent, and delete the folders and secrets of those that ended."""
        consent = self.consent
        while self._open_jobs:
            await trio.sleep(limits.CONSENT_POLL_S)
            for job, (buyer, script) in list(self._open_jobs.items()):
                if not self.records.holds_inputs(job):
                    del self._open_jobs[job]
                    self.party.nursery.start_soon(supervised, job, self._clear_away, job)
                elif consent.why_refused(buyer) or not consent.is_vouched(buyer, script.voucher):
                    self.context.evict(job, WITHDRAWN)
                elif name := self._withdrawn_folder(job, buyer):
                    self.context.evict(job, withdrawal_text(name))

    def _withdrawn_folder(self, job: JobId, buyer: NodeId) -> str:
        """Return a folder that a job's next start would lack. A running script keeps its folders."""
        record = self.records.of(job)
        if not record.order or (script := record.script) is None or script.is_running or script.exit is not None:
            return ""
        order = decode_order(record.order)
        if not isinstance(order, ScriptOrder) or not order.lent:
            return ""
        return missing_folder(order, self.consent.lent_folders(buyer, script.voucher))

    async def _clear_away(self, job: JobId) -> None:
        """Delete an ended job's folder. If its contract has closed before its claim, its files are collected first."""
        for delay_s in backoff(SHORTAGE_BACKOFF_S):
            try:
                await self._collect_unclaimed(job)
                return self.folders.discard(job)
            except DiskFull:
                await trio.sleep(delay_s)

    async def _collect_unclaimed(self, job: JobId) -> None:
        record = self.records.get(job)
        if record is None or (script := record.script) is None or not script.starts or script.result:
            return
        script_exit = script.exit or ScriptExit(cause="stopped", code=limits.KILLED_CODE, detail=CLOSED)
        self.records.update(job, script=replace(script, is_running=False, exit=script_exit))
        async with self.work(Order(record.order, {}, job)) as session:
            session.stop()
            await session.work(_ignore_progress)

    # running ----------------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def work(self, order: Order) -> AsyncIterator[WorkSession]:
        """Open a script's session on the slots of `order.placement`."""
        job = JobId(order.job)
        script_order = decode_order(order.encoded)
        assert isinstance(script_order, ScriptOrder)
        if self.records.of(job).script is None:
            raise LocalError("this node has lost the job's voucher and secrets", field="job", fix="submit it again")
        names = order.placement.slots
        session = self._sessions[job] = ScriptSession(
            job,
            script_order,
            lambda: [slot for slot in self.context.slots() if slot.name in names],
            self.consent,
            self.sandbox,
            self.records,
            self.folders,
            partial(self.context.stop_request, job),
            partial(self.context.make_room, names),
            partial(self._output.announce_end, job),
        )
        try:
            yield session
        finally:
            del self._sessions[job]

    def suspend(self, slot: str, is_suspended: bool) -> None:
        """Freeze or thaw the script that runs on a slot, if there is one."""
        for job, session in self._sessions.items():
            if any(job_slot.name == slot for job_slot in session.slots()):
                session.is_suspended = is_suspended
                self.sandbox.suspend(job, is_suspended)
