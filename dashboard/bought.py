"""The jobs that an identity bought, as rows of the dashboard, and what they cost together."""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from datetime import date
from pathlib import Path

from msgspec.structs import replace

from ..client.programs import ProgramFiles
from ..client.requester.explanation import explain
from ..client.requester.summary import JobSummary, summarise
from ..ledger.identity_journal import read_journal
from ..protocol.limits.shared import MICRO
from ..protocol.ports.machine import Journal
from ..scheduler.buyer.log.costs import last_endpoint
from ..scheduler.buyer.log.job_log import JobLog, numbers_kept, read_job_log
from ..scheduler.buyer.log.phases import JobPhase
from ..scheduler.worker.throughput import PACE
from .status import JobRow, Spending

STATUSES = {"draft": "queued", "claimed": "verifying", "carried": "verified", "settled": "completed"}
REST_FACTOR = 5  # a large journal is read again after so many times the duration of its last reading


def bought_row(one: JobSummary, identity: str) -> JobRow:
    share = one.progress.get("progress_ppm")
    return JobRow(
        job_id=one.job_id,
        role="bought",
        identity=identity,
        name=one.name,
        what=one.what,
        kind=one.kind,
        status="detached" if one.left else _status(one.status, verified=bool(one.verified_by)),
        active=one.completed_at_ms is None and not one.left,
        reason=one.reason,
        peer=one.worker,
        started_at_ms=one.submitted_at_ms,
        ended_at_ms=one.completed_at_ms,
        progress=None if share is None else share / MICRO,
        price_micro_cyx=one.price_micro_cyx,
        cost_micro_cyx=one.cost_micro_cyx,
        locked_micro_cyx=one.locked_micro_cyx,
        metrics=one.training_metrics,
    )


@dataclass(frozen=True, slots=True)
class _Cost:
    day: date | None  # on which the job ended
    cost: int | None
    locked: int
    final: bool


@dataclass(slots=True)
class BoughtJobs:
    """Reads an identity's journal, and only when that has changed. Of a job that is over and not shown, only
    the cost is remembered."""

    folder: Path
    rows: list[JobRow] = field(default_factory=list)  # the newest first
    endpoint: str = ""  # through which it last bought
    has_sold: bool = False  # the journal is that of a node
    _costs: dict[int, _Cost] = field(default_factory=dict)
    _followed: set[int] = field(default_factory=set)
    _seen: object = None
    _limit: int = 0
    _rest_until_s: float = 0.0

    def refresh(self, limit: int) -> None:
        """Blocks. Raises LocalError when the journal is damaged."""
        path = self.folder / "journal"
        programs = ProgramFiles(self.folder)
        if not path.is_dir():
            return
        followed = {number for number in self._followed if programs.follows_elsewhere(number)}
        seen = _stamp(path)
        began_s = time.monotonic()
        unchanged = (seen, followed) == (self._seen, self._followed)
        if limit <= self._limit and (unchanged or began_s < self._rest_until_s):
            return
        with read_journal(path) as journal:
            self._read(journal, programs, limit)
        took_s = time.monotonic() - began_s if self._seen is not None else 0.0
        self._seen, self._limit, self._rest_until_s = seen, limit, time.monotonic() + REST_FACTOR * took_s

    @property
    def spending(self) -> Spending:
        costs = self._costs.values()
        today = date.today()
        return Spending(
            jobs=len(costs),
            cost_micro_cyx=sum(one.cost or 0 for one in costs),
            today_micro_cyx=sum(one.cost or 0 for one in costs if one.day == today),
            locked_micro_cyx=sum(one.locked for one in costs),
            unknown_jobs=sum(one.cost is None for one in costs),
        )

    def _read(self, journal: Journal, programs: ProgramFiles, limit: int) -> None:
        rows = list[JobRow]()
        costs = dict[int, _Cost]()
        followed = set[int]()
        for number in numbers_kept(journal):
            if len(rows) >= limit and (known := self._costs.get(number)) is not None and known.final:
                costs[number] = known
            elif (told := read_job_log(journal, number)) is not None:
                if running := not told.ended and programs.follows_elsewhere(number):
                    followed.add(number)
                one = summarise(told, running=running)
                day = date.fromtimestamp(told.ended_at_ms / 1_000) if told.ended else None
                costs[number] = _Cost(day, one.cost_micro_cyx, one.locked_micro_cyx, _is_final(told))
                if len(rows) < limit or running or (told.bound is not None and not told.ended):
                    rows.append(_with_history(bought_row(one, self.folder.name), told, running=running))
        self.rows = rows
        self._costs = costs
        self._followed = followed
        self.endpoint, self.has_sold = last_endpoint(journal), next(journal.items(PACE), None) is not None


def _with_history(row: JobRow, told: JobLog, *, running: bool) -> JobRow:
    row = replace(row, events=_events(told), waits_for=waits_for(told, running=running))
    if told.worked is None:
        return row
    return replace(row, curve=told.worked[1].metrics.curve, charts=told.worked[1].metrics.charts())


def waits_for(told: JobLog, *, running: bool) -> str:
    """Empty unless the job is open. `running` says whether its `submit` is."""
    if told.ended or not (running or told.bound):
        return ""
    if not running:
        return "you to resume it"
    found = explain(told, told.last_ms, running=True)
    declines = "; ".join(map(str, found.causes)) if told.phase is JobPhase.QUEUED else ""
    return f"{found.waits_for} ({declines})" if declines else found.waits_for


def _status(phase: str, *, verified: bool) -> str:
    return "paid" if phase == JobPhase.CARRIED.value and not verified else STATUSES.get(phase, phase)


def _is_final(told: JobLog) -> bool:
    return told.ended and told.account.is_final


def _events(told: JobLog) -> tuple[tuple[int, str], ...]:
    moves = (
        (at_ms, _status(phase.value, verified=place not in told.unverified_places), cause)
        for place, at_ms, phase, cause in told.moves[-12:]
    )
    return tuple((at_ms, f"{status}: {cause}" if cause else status) for at_ms, status, cause in moves)


def _stamp(path: Path) -> object:
    """Changes whenever the journal does."""
    try:
        files = ((one.name, one.stat()) for one in path.iterdir() if not one.name.endswith("-shm"))  # readers change it
        return sorted((name, status.st_size, status.st_mtime_ns) for name, status in files)
    except OSError:
        return object()  # a file was just removed
