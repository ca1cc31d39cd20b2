"""The jobs that an identity bought, as rows of the dashboard, and what they cost together."""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from datetime import date
from pathlib import Path

from msgspec.structs import replace

from ...client.programs import ProgramFiles
from ...client.record.job_record import Selection
from ...client.record.job_records import INDEX_FILE
from ...client.record.states import JobState
from ...client.requester.explanation import explain
from ...client.requester.job_index import JobIndex
from ...client.requester.summary import JobSummary, summarise_record
from ...ledger.identity_journal import read_journal
from ...protocol.job_kinds import traits
from ...protocol.limits.shared import MICRO
from ...protocol.ports.machine import Journal
from ...scheduler.buyer.log.costs import last_endpoint
from ...scheduler.buyer.log.job_log import JobLog, numbers_kept, read_job_log
from ...scheduler.buyer.log.phases import JobPhase
from ...scheduler.worker.bidding.throughput import THROUGHPUT_KEY
from .curves import LossOutline
from .status import JobRow, Spending

REREAD_PAUSE_FACTOR = 5  # the minimum pause between two reads of a journal, as a multiple of the last read's duration
_PHASE_WORDS = {"draft": "queued", "claimed": "verifying", "carried": "verified", "settled": "completed"}


def bought_row(summary: JobSummary, identity: str) -> JobRow:
    progress_ppm = summary.progress.get("progress_ppm")
    return JobRow(
        job_id=summary.job_id,
        role="bought",
        identity=identity,
        name=summary.name,
        what=summary.what,
        kind=summary.kind,
        job_state=summary.job_state,
        outcome=summary.outcome,
        status="detached" if summary.detached else summary.view.label,
        active=summary.completed_at_ms is None and not summary.detached,
        activity=None if summary.activity.state in (JobState.ENDED, JobState.UNKNOWN) else summary.activity,
        verification=summary.verification,
        reason=summary.waiting
        or summary.reason
        or (summary.start_comparison.warning if summary.start_comparison else ""),
        peer=summary.worker,
        started_at_ms=summary.submitted_at_ms,
        ended_at_ms=summary.completed_at_ms,
        progress=None if progress_ppm is None or traits(summary.kind).counts_seconds else progress_ppm / MICRO,
        price_micro_cyx=summary.price_micro_cyx,
        cost_micro_cyx=summary.cost_micro_cyx,
        locked_micro_cyx=summary.locked_micro_cyx,
        metrics=summary.training_metrics,
        number=summary.number,
    )


@dataclass(frozen=True, slots=True)
class _Cost:
    day: date | None  # on which the job ended
    cost: int | None
    locked: int
    final: bool


@dataclass(slots=True)
class BoughtJobs:
    """An identity's newest records, as `job list` has them, and its recent costs. They are reread after a change."""

    folder: Path
    rows: list[JobRow] = field(default_factory=list)  # the newest first
    endpoint: str = ""  # the RPC endpoint of its last purchase
    has_sold: bool = False  # whether the journal belongs to a node
    damaged_jobs: list[str] = field(default_factory=list)  # the names of those with unreadable records
    _costs: dict[int, _Cost] = field(default_factory=dict)
    _curves: dict[int, tuple[int, LossOutline]] = field(default_factory=dict)  # by job, with its log's last time
    _followed: set[int] = field(default_factory=set)
    _last_stamp: object = None
    _limit: int = 0
    _next_read_s: float = 0.0

    def refresh(self, limit: int) -> None:
        """Reread the journal if necessary. This blocks, and raises LocalError if the journal is damaged."""
        path = self.folder / "journal"
        programs = ProgramFiles(self.folder)
        if not path.is_dir():
            return
        followed = {number for number in self._followed if programs.follows_elsewhere(number)}
        stamp = _stamp([*path.iterdir(), *self.folder.glob(INDEX_FILE)])
        began_s = time.monotonic()
        unchanged = (stamp, followed) == (self._last_stamp, self._followed)
        if limit <= self._limit and (unchanged or began_s < self._next_read_s):
            return
        with read_journal(path) as journal:
            self._read(journal, programs, limit)
        took_s = time.monotonic() - began_s if self._last_stamp is not None else 0.0
        self._last_stamp = stamp
        self._limit = limit
        self._next_read_s = time.monotonic() + REREAD_PAUSE_FACTOR * took_s

    @property
    def spending(self) -> Spending:
        costs = self._costs.values()
        today = date.today()
        return Spending(
            jobs=len(costs),
            cost_micro_cyx=sum(entry.cost or 0 for entry in costs),
            today_micro_cyx=sum(entry.cost or 0 for entry in costs if entry.day == today),
            locked_micro_cyx=sum(entry.locked for entry in costs),
            unknown_jobs=sum(entry.cost is None for entry in costs),
        )

    def _read(self, journal: Journal, programs: ProgramFiles, limit: int) -> None:
        self._read_costs(journal)
        job_index = JobIndex(self.folder, journal)
        records = job_index.records
        shown = (*records.newest(Selection(), limit), *records.newest(Selection(is_open=True), -1))
        rows = list[JobRow]()
        followed = set[int]()
        curves = dict[int, tuple[int, LossOutline]]()
        for record in {record.id: record for record in shown}.values():
            job_logs = job_index.logs_of(record)
            summary = summarise_record(record, list(map(job_index.job_summary, job_logs)))
            row = bought_row(summary, self.folder.name)
            followed |= {log.number for log in job_logs if not log.ended and programs.follows_elsewhere(log.number)}
            if (job_log := next((log for log in job_logs if log.number == summary.number), None)) is not None:
                row = with_history(row, job_log, running=job_log.number in followed)
                outline = self._outline(job_log)
                curves[job_log.number] = job_log.last_ms, outline
                row = replace(row, curve=outline.curve or row.curve)
            rows.append(row)
        self.rows = rows
        self._curves = curves
        self._followed = followed
        self.endpoint = last_endpoint(journal)
        self.has_sold = next(journal.items(THROUGHPUT_KEY), None) is not None

    def _read_costs(self, journal: Journal) -> None:
        """Read the costs of the recent jobs and chats, unless they are final. An evaluation's chats count for it."""
        costs = dict[int, _Cost]()
        damaged_jobs = list[str]()
        for number in numbers_kept(journal):
            if (cached_cost := self._costs.get(number)) is not None and cached_cost.final:
                costs[number] = cached_cost
            elif (job_log := read_job_log(journal, number)) is not None and traits(job_log.kind).has_contracts:
                money = job_log.account.money
                day = date.fromtimestamp(job_log.ended_at_ms / 1_000) if job_log.ended else None
                is_damaged = bool(job_log.damaged or job_log.costs.damaged)
                if is_damaged:
                    damaged_jobs.append(job_log.name)
                is_final = _is_final(job_log) and not is_damaged
                costs[number] = _Cost(day, money.cost_micro_cyx, money.locked_micro_cyx, is_final)
        self._costs = costs
        self.damaged_jobs = damaged_jobs

    def _outline(self, job_log: JobLog) -> LossOutline:
        last_ms, outline = self._curves.get(job_log.number, (None, LossOutline()))
        if last_ms != job_log.last_ms and (record := JobIndex(self.folder, None).record(job_log)) is not None:
            outline.update(record)
        return outline


def with_history(row: JobRow, job_log: JobLog, *, running: bool) -> JobRow:
    """Add the events and the thinned curves of the job's log."""
    row = replace(row, events=_events(job_log), waits_for=waits_for(job_log, running=running))
    if job_log.worked is None:
        return row
    return replace(row, curve=job_log.worked[1].metrics.curve, charts=job_log.worked[1].metrics.charts())


def waits_for(job_log: JobLog, *, running: bool) -> str:
    """Return what an open job is waiting for, or ''. `running` says whether its `submit` process is alive."""
    if job_log.ended or not (running or job_log.bound):
        return ""
    if not (running or traits(job_log.kind).is_interactive):  # Nobody can resume a conversation.
        return "you to resume it"
    explanation = explain(job_log, job_log.last_ms, running=running)
    declines = "; ".join(map(str, explanation.causes)) if job_log.phase is JobPhase.ANNOUNCED else ""
    return f"{explanation.waits_for} ({declines})" if declines else explanation.waits_for


def _is_final(job_log: JobLog) -> bool:
    return job_log.ended and job_log.account.is_final


def _phase_word(phase: str, *, is_verified: bool) -> str:
    return "paid" if phase == "carried" and not is_verified else _PHASE_WORDS.get(phase, phase)


def _events(job_log: JobLog) -> tuple[tuple[int, str], ...]:
    moves = (
        (at_ms, _phase_word(phase.value, is_verified=place not in job_log.unverified_places), cause)
        for place, at_ms, phase, cause in job_log.moves[-12:]
    )
    return tuple((at_ms, f"{status}: {cause}" if cause else status) for at_ms, status, cause in moves)


def _stamp(paths: list[Path]) -> object:
    """Return a value that changes whenever one of the files does."""
    try:
        # Skip SQLite's shared-memory file, which readers also modify.
        files = ((file.name, file.stat()) for file in paths if not file.name.endswith("-shm"))
        return sorted((name, status.st_size, status.st_mtime_ns) for name, status in files)
    except OSError:
        return object()  # a file was just removed
