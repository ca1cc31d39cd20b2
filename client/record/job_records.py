"""`JobRecords`, the SQLite index of an identity's records. It answers by id, name, key and outcome.

The journal is the authority on jobs, and any process writes to it without touching the index. So a reader first calls
`catch_up`, which reads the logs that are new or still open. The first call indexes the jobs of earlier releases, and a
killed process leaves nothing to repair. Only the few facts that no log has, such as a key, are written with `update`.
"""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from ...protocol.errors import LocalError
from ...protocol.job_kinds import traits
from ...protocol.limits.job import DRAFTS_SWEPT, JOB_LOGS_MAX
from ...protocol.ports.machine import Journal
from ...protocol.units import base58
from ...scheduler.buyer.log.job_log import JobLog, last_number, numbers_after, read_job_log
from ...scheduler.buyer.log.phases import Outcome
from .database import RecordDatabase
from .entries import RunLink
from .job_record import JobRecord, Selection, record_id
from .legacy.forgotten_runs import stored_ending
from .reader import RUNS_FOLDER
from .run_view import known_outcome

INDEX_FILE = "index.sqlite3"
_SCHEMA = """
CREATE TABLE IF NOT EXISTS records (
    id TEXT PRIMARY KEY, entry BLOB NOT NULL, created_at_ms INTEGER, kind TEXT, name TEXT, key TEXT, sweep TEXT,
    outcome TEXT, is_open INTEGER, is_listed INTEGER, is_deleted INTEGER, has_alias INTEGER, is_tuning INTEGER
);
CREATE TABLE IF NOT EXISTS jobs (
    number INTEGER PRIMARY KEY, record TEXT, outcome TEXT, is_open INTEGER NOT NULL, last_ms INTEGER NOT NULL
);
CREATE TABLE IF NOT EXISTS ids (id TEXT PRIMARY KEY, number INTEGER NOT NULL) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS by_time ON records (created_at_ms);
CREATE INDEX IF NOT EXISTS by_kind ON records (kind, created_at_ms);
CREATE INDEX IF NOT EXISTS by_key ON records (key, created_at_ms);
CREATE INDEX IF NOT EXISTS by_key_and_kind ON records (key, kind, created_at_ms);
CREATE INDEX IF NOT EXISTS by_alias ON records (key, has_alias, created_at_ms);
CREATE INDEX IF NOT EXISTS by_tuning ON records (key, is_tuning, created_at_ms);
CREATE INDEX IF NOT EXISTS by_name ON records (name, created_at_ms);
CREATE INDEX IF NOT EXISTS by_sweep ON records (sweep, created_at_ms);
CREATE INDEX IF NOT EXISTS by_outcome ON records (outcome, created_at_ms);
CREATE INDEX IF NOT EXISTS by_openness ON records (is_open, created_at_ms);
CREATE INDEX IF NOT EXISTS jobs_by_record ON jobs (record, number);
CREATE INDEX IF NOT EXISTS open_jobs ON jobs (number) WHERE is_open;
CREATE INDEX IF NOT EXISTS ids_by_number ON ids (number);
"""
_SELECT = "SELECT entry, (SELECT group_concat(number) FROM jobs WHERE record = records.id) FROM records"
_decode = msgspec.json.Decoder(JobRecord).decode


class _IndexedJob(NamedTuple):
    """What the index takes from one job's log. A chat, and a number without a log, belong to no record."""

    record: JobRecord | None
    ids: frozenset[str]
    outcome: Outcome | None
    is_open: bool


class JobRecords:
    """The records of the identity in a folder. Any thread or process may use them, and methods raise LocalError."""

    def __init__(self, identity: Path, *, in_memory: bool = False) -> None:
        self._identity = identity.absolute()
        self._database = RecordDatabase(None if in_memory else self._identity / INDEX_FILE, shared_schema=_SCHEMA)

    def close(self) -> None:
        """Release the open file early. The index stays usable."""
        self._database.close()

    def copy_in_memory(self) -> JobRecords:
        """Return a copy that can catch up on a full or read-only disk. It is empty if the file cannot be read."""
        copy = JobRecords(self._identity, in_memory=True)
        self._database.copy_to(copy._database)
        return copy

    def create(self, **fields: Any) -> JobRecord:
        """Store a record before its first job exists. Lists show it once it has a job, a sweep, `is_led` or an end."""
        now_ms = time.time_ns() // 1_000_000
        record = replace(JobRecord(id=record_id(now_ms), created_at_ms=now_ms), **fields)
        with self._database.transaction(writes=True) as connection:
            _store(connection, record)
        return record

    def update(self, record_id: str, **changes: object) -> JobRecord:
        """Replace fields of a record, and return it."""
        with self._database.transaction(writes=True) as connection:
            if (record := _read(connection, record_id)) is None:
                raise LocalError(f"{record_id} has been deleted", field="run record", fix="see cyxnode job list")
            record = replace(record, **changes)
            _store(connection, record)
        return record

    def delete(self, record_id: str) -> None:
        """Remove a record from all lists. Its jobs are still found by their ids."""
        with self._database.transaction(writes=True) as connection:
            connection.execute("DELETE FROM records WHERE id = ?", (record_id,))

    def get(self, record_id: str) -> JobRecord | None:
        with self._database.transaction() as connection:
            return _read(connection, record_id)

    def of_job(self, number: int) -> JobRecord | None:
        with self._database.transaction() as connection:
            return next(iter(_select(connection, "id = (SELECT record FROM jobs WHERE number = ?)", number)), None)

    def newest(self, selection: Selection, limit: int, *, is_reversed: bool = False) -> list[JobRecord]:
        """Return up to `limit` records, newest first, unless `is_reversed`. A negative limit returns all."""
        values = {column: value for column, value in asdict(selection).items() if value is not None}
        comparison, order = (">", "ASC") if is_reversed else ("<", "DESC")
        # SQLite does not know that few records have a name or are open. A plus keeps it from using another index.
        rare = next((column for column in ("name", "sweep", "is_open") if values.get(column)), None)
        conditions = [
            f"(created_at_ms, rowid) {comparison} (SELECT created_at_ms, rowid FROM records WHERE id = ?)"
            if column == "before"
            else f"{'+' * (rare not in (None, column))}{column} = ?"
            for column in values
        ]
        query = f"{' AND '.join(['is_listed', *conditions])} ORDER BY created_at_ms {order}, rowid {order} LIMIT ?"
        with self._database.transaction() as connection:
            return _select(connection, query, *map(_column_value, values.values()), limit)

    def names(self, key: str | None = None) -> set[str]:
        """Return the names of all runs and sweeps, or of those of one key."""
        listed = "FROM records WHERE is_listed AND coalesce(key = :key, 1)"
        with self._database.transaction() as connection:
            return {
                name
                for (name,) in connection.execute(f"SELECT name {listed} UNION SELECT sweep {listed}", {"key": key})
            }

    def numbers_with_prefix(self, prefix: str) -> dict[str, int]:
        """Return the numbers of the jobs whose current or earlier ids begin with `prefix`, by id."""
        prefix = _column_value(prefix)
        with self._database.transaction() as connection:
            return dict(connection.execute("SELECT * FROM ids WHERE id >= ? AND id < ?", (prefix, f"{prefix}~")))

    def catch_up(self, journal: Journal, *, also: Sequence[int] = ()) -> None:
        """Index the logs that are new or were open, and those with the numbers `also`. It writes only changes."""
        last = last_number(journal)
        self._forget_other_journal(journal, last)
        with self._database.transaction() as connection:
            ((indexed,),) = connection.execute("SELECT coalesce(max(number), 0) FROM jobs")
            rows = connection.execute("SELECT number FROM jobs WHERE is_open AND +number <= ?", (last,))
            known = {number: _indexed_job(connection, number) for number in (*also, *(number for (number,) in rows))}
        changes = []
        for number in sorted({*known, *numbers_after(journal, indexed)}):
            job_log = read_job_log(journal, number)
            job = self._job_of(job_log, is_recent=number > last - DRAFTS_SWEPT)
            if number in known and not _differs(job, known[number]):
                continue
            if job_log is not None or number in known or job.is_open:
                changes.append((number, job, 0 if job_log is None else job_log.last_ms))
        if changes:
            with self._database.transaction(writes=True) as connection:
                for change in changes:
                    _store_job(connection, *change)
                _forget_jobs(connection, "record IS NULL AND number <= ?", last - JOB_LOGS_MAX)

    def _job_of(self, job_log: JobLog | None, *, is_recent: bool) -> _IndexedJob:
        """Describe a log. A recent number may still get one, and a recent draft may still be deleted."""
        if job_log is None:
            return _IndexedJob(None, frozenset(), None, is_recent)
        ids = frozenset(base58(announcement.job) for announcement in job_log.jobs)
        if traits(job_log.kind).is_interactive:
            return _IndexedJob(None, ids, None, is_recent and not ids)
        submission = job_log.placed
        record = JobRecord(
            id=record_id(job_log.placed_at_ms, job_log.number),
            created_at_ms=job_log.placed_at_ms,
            kind=job_log.kind,
            name="" if submission is None else submission.name,
            is_deleted=job_log.is_deleted,
        )
        if submission is not None and submission.run:
            link = RunLink.decode(submission.run)
            folder = self._identity / RUNS_FOLDER / link.id
            if link.round_index is not None:
                ending = stored_ending(folder, job_log.ended_at_ms) if job_log.ended else None
                record = replace(record, id=link.id, ending=ending)
            elif folder.is_dir() or self.get(link.id) is not None:
                record = replace(record, id=link.id)
        return _IndexedJob(record, ids, known_outcome(job_log), not job_log.ended or (job_log.is_draft and is_recent))

    def _forget_other_journal(self, journal: Journal, last: int) -> None:
        """Unlink the numbers that belong to other jobs now, since the journal was deleted or restored from a backup."""
        query = (
            "SELECT number, last_ms FROM ids JOIN jobs USING (number) WHERE number <= ? ORDER BY number DESC LIMIT 1"
        )
        while True:
            with self._database.transaction() as connection:
                number, last_ms = connection.execute(query, (last,)).fetchone() or (0, 0)
                ids = _indexed_job(connection, number).ids
            job_log = read_job_log(journal, number)
            if not number or (job_log is not None and any(base58(named.job) in ids for named in job_log.jobs)):
                return
            if job_log is not None and (job_log.jobs or job_log.placed_at_ms > last_ms):  # It is no old snapshot.
                with self._database.transaction(writes=True) as connection:
                    _forget_jobs(connection, "number >= ?", number)
            last = number - 1


def _column_value(value: Any) -> Any:
    """Return a value that SQLite accepts. A command's argument need not be valid Unicode."""
    return value.encode(errors="replace").decode() if isinstance(value, str) else value


def _select(connection: sqlite3.Connection, condition: str, *values: object) -> list[JobRecord]:
    return [
        replace(_decode(entry), numbers=tuple(sorted(map(int, numbers.split(",")))) if numbers else ())
        for entry, numbers in connection.execute(f"{_SELECT} WHERE {condition}", values)
    ]


def _read(connection: sqlite3.Connection, record_id: str) -> JobRecord | None:
    return next(iter(_select(connection, "id = ?", _column_value(record_id))), None)


def _store(connection: sqlite3.Connection, record: JobRecord) -> None:
    """Write a record, with the columns that follow from it and from its jobs."""
    query = "SELECT outcome, is_open FROM jobs WHERE record = ? ORDER BY outcome IS NULL DESC, number DESC"
    jobs = connection.execute(query, (record.id,)).fetchall()
    ending = record.ending
    outcome = ending.outcome if ending is not None else None if record.is_led or not jobs else jobs[0][0]
    columns = {
        "id": record.id,
        "entry": msgspec.json.encode(replace(record, numbers=())),
        "created_at_ms": record.created_at_ms,
        "kind": record.kind,
        "name": record.name,
        "key": record.key,
        "sweep": record.sweep,
        "outcome": outcome,
        "is_open": record.is_led or any(is_open for _, is_open in jobs),
        "is_listed": bool(jobs) or replace(record, numbers=()).is_listed,
        "is_deleted": record.is_deleted,
        "has_alias": bool(record.alias),
        "is_tuning": record.alias.startswith("ftjob-"),
    }
    # Unlike a replacement, an update keeps the rowid, which orders the records of one millisecond.
    connection.execute(
        f"INSERT INTO records ({', '.join(columns)}) VALUES ({', '.join('?' * len(columns))}) "
        f"ON CONFLICT (id) DO UPDATE SET {', '.join(f'{name} = excluded.{name}' for name in columns)}",
        tuple(columns.values()),
    )


def _indexed_job(connection: sqlite3.Connection, number: int) -> _IndexedJob:
    row = connection.execute("SELECT record, outcome, is_open FROM jobs WHERE number = ?", (number,)).fetchone()
    record, outcome, is_open = row or (None, None, False)
    ids = frozenset(job_id for (job_id,) in connection.execute("SELECT id FROM ids WHERE number = ?", (number,)))
    return _IndexedJob(record and _read(connection, record), ids, outcome, bool(is_open))


def _differs(job: _IndexedJob, stored: _IndexedJob) -> bool:
    def identity(record: JobRecord | None) -> tuple[object, ...] | None:
        return None if record is None else (record.id, record.kind, record.alias or record.name, record.is_deleted)

    alias = "" if stored.record is None else stored.record.alias  # The name of a gateway's run is not its jobs'.
    return job[1:] != stored[1:] or identity(job.record and replace(job.record, alias=alias)) != identity(stored.record)


def _store_job(connection: sqlite3.Connection, number: int, job: _IndexedJob, last_ms: int) -> None:
    """Link a job to its record, unless another process has indexed it from a newer snapshot of the journal."""
    stored = _indexed_job(connection, number)
    (stored_ms,) = connection.execute("SELECT last_ms FROM jobs WHERE number = ?", (number,)).fetchone() or (0,)
    if job.ids < stored.ids or (job.ids == stored.ids and job.is_open and 0 < last_ms < stored_ms):
        return
    record = job.record
    row = (number, None if record is None else record.id, job.outcome, job.is_open, last_ms)
    connection.execute("INSERT OR REPLACE INTO jobs VALUES (?, ?, ?, ?, ?)", row)
    connection.executemany("INSERT OR REPLACE INTO ids VALUES (?, ?)", ((job_id, number) for job_id in job.ids))
    if stored.record is not None:
        _store(connection, stored.record)
    if record is not None and (known := _read(connection, record.id)) is not None:
        is_first_job = known.numbers[0] == number and not (known.is_led or known.ending)
        created_at_ms = record.created_at_ms if is_first_job else known.created_at_ms
        name = known.name if known.alias else record.name
        record = replace(known, kind=record.kind, name=name, created_at_ms=created_at_ms, is_deleted=record.is_deleted)
    if record is not None:
        _store(connection, record)


def _forget_jobs(connection: sqlite3.Connection, condition: str, number: int) -> None:
    records = _select(connection, f"id IN (SELECT record FROM jobs WHERE {condition})", number)
    connection.execute(f"DELETE FROM ids WHERE number IN (SELECT number FROM jobs WHERE {condition})", (number,))
    connection.execute(f"DELETE FROM jobs WHERE {condition}", (number,))
    for record in records:
        _store(connection, record)
