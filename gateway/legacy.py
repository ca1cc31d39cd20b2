"""Moves what earlier releases stored about a key's runs and jobs into their records.

Each step can be repeated, and an old file is deleted last. So a gateway that is killed here only starts again.
"""

from __future__ import annotations

from contextlib import closing
from typing import Any, Literal

import msgspec

from ..client.record.entries import DataSource, RunSettings
from ..client.record.job_record import Ending, record_id
from ..client.record.job_records import JobRecords
from ..client.record.store import RunRecord
from ..client.requester.job_index import JobIndex
from ..common.files import move_durably
from ..common.records import read_stored, report_damage, reporting_damage
from ..protocol.errors import LocalError, file_errors
from ..protocol.evidence.verification import PaidUnits, Verification, verification_of
from ..scheduler.buyer.log.job_log import number_named
from ..scheduler.buyer.log.phases import Outcome
from ..scheduler.contract.start_comparison import StartComparison
from .auth.keys import GATEWAY_FORMAT, Keys
from .files.record_store import RecordStore
from .runs.stored import GUESSING_DOCUMENT, STEPS_DOCUMENT, JobFacts, KeyRuns, StoredRun
from .tuning.legacy import older_runs


class OlderRun(StoredRun, msgspec.Struct, frozen=True, kw_only=True):
    """A run as releases up to 0.8.0 stored it, with a copy of what its record and its jobs know."""

    record: str = ""
    settings: dict[str, Any] | None = None
    data_hashes: dict[str, str] = {}
    rerun_of: str | None = None
    status: Literal["preparing", "queued", "running", "succeeded", "failed", "cancelled"] = "preparing"
    outcome: Outcome | None = None  # Releases up to 0.5.0 stored none.
    reason: str = ""
    fix: str = ""
    is_active: bool = True
    steps: int | None = None
    jobs: list[str] = []
    best_step: int | None = None
    guessing: dict[str, float] = {}
    start_comparison: StartComparison | None = None
    verification: Verification | None = None
    error: dict[str, Any] | None = None
    finished_at: int | None = None


def migrate_runs(keys: Keys, job_index: JobIndex) -> None:
    """Migrate the runs and the lists of jobs of all keys. A damaged file is reported and stays. Raises LocalError."""
    for runs in (KeyRuns(keys, key) for key in keys.owners()):
        older_store = RecordStore(runs.folder / "runs", OlderRun, "run_id")
        tunings = [
            msgspec.convert(fields, OlderRun) for fields in older_runs(runs) if not older_store.has(fields["id"])
        ]
        older = sorted([*older_store.all(), *tunings], key=lambda run: run.created_at)
        jobs_file = keys.folder / f"{runs.key.digest}.jobs"
        if not (older or jobs_file.exists()):
            continue
        GATEWAY_FORMAT.mark(keys.folder)  # An earlier release would take an open fine-tuning for new, and buy it again.
        assert job_index.journal is not None
        fix = "make it writable"
        with closing(JobRecords(job_index.folder)) as records, file_errors(keys.folder, field="home", fix=fix):
            job_index.records.close()  # It restores the logs of forgotten runs, but may return a copy in memory.
            records.catch_up(job_index.journal)
            origins = _origins(runs.records.all())
            for run in older:
                if not runs.records.has(run.id):
                    runs.records.put(stored := _migrated(run, runs, job_index, records, origins))
                    origins |= _origins([stored])
                older_store.remove(run.id)
            with reporting_damage():
                for job in read_stored(jobs_file, lambda data: data.decode(errors="replace").split()) or ():
                    if (entry := records.of_job(number_named(job_index.journal, job))) is not None:
                        records.update(entry.id, key=runs.key.record_key)
                jobs_file.unlink(missing_ok=True)


def _origins(runs: list[StoredRun]) -> dict[str, str]:
    """Return the id of each run's record, by the ids of the run and of its results."""
    return {
        name: run.record
        for run in runs
        for name in (run.id, *run.result_files, *(saved.result_file for saved in run.checkpoints))
    }


def _migrated(
    run: OlderRun, runs: KeyRuns, job_index: JobIndex, records: JobRecords, origins: dict[str, str]
) -> StoredRun:
    """Complete a run's record, and return what remains to be stored."""
    assert job_index.journal is not None
    numbers = [number_named(job_index.journal, job) for job in run.jobs]
    entry = next(filter(None, map(records.of_job, reversed(numbers))), None)
    last_log = None if entry is None else job_index.logs_of(entry)[-1]
    if entry is None:
        own_id = run.record or record_id(1_000 * run.created_at, int(run.id[-8:], 16) or 1)
        entry = records.get(own_id) or records.create(id=own_id)
    _complete_record(run, RunRecord.open(job_index.folder, entry.id))
    records.update(
        entry.id,
        alias=run.id,
        created_at_ms=1_000 * run.created_at,
        name=str(run.spec.get("run_name") or run.default_name),
        key=runs.key.record_key,
        parent=origins.get(run.starting_file or "", ""),
        rerun_of=origins.get(run.rerun_of or "", ""),
        is_led=run.is_active,
        is_cancelled=run.status == "cancelled",
        ending=None if run.is_active else _ending(run, None if last_log is None else last_log.outcome),
    )
    is_restored = last_log is not None and last_log.worked is None and bool(run.result_files)
    fields = {name: getattr(run, name) for name in StoredRun.__struct_fields__} | {
        "record": entry.id,
        "expected_hashes": run.data_hashes if run.settings is None else {},
        "error_field": run.error and run.error.get("param"),
        "forgotten": _facts(run) if is_restored or not set(numbers) <= set(entry.numbers) else None,
    }
    return StoredRun(**fields)


def _complete_record(run: OlderRun, record: RunRecord) -> None:
    """Store the documents that only the gateway had. A job without a link has kept its events under another id."""
    earlier_folder = record.folder.with_name(run.record or record.id)
    if earlier_folder.is_dir() and not record.folder.exists():
        move_durably(earlier_folder, record.folder)
    try:
        with closing(record):
            record.create_files()
            record.set_documents({GUESSING_DOCUMENT: run.guessing} | ({STEPS_DOCUMENT: run.steps} if run.steps else {}))
            if run.settings is not None and record.settings() is None:
                data = {name: DataSource(hash=digest) for name, digest in run.data_hashes.items()}
                record.set_settings(RunSettings(kind=run.kind, spec=run.settings, data=data))
    except LocalError as error:  # A damaged record must not keep the gateway from starting.
        report_damage(error)


def _ending(run: OlderRun, job_outcome: Outcome | None) -> Ending:
    """Return how a run has ended. Without a stored outcome, its job tells why it has delivered less than ordered."""
    if run.status == "succeeded":
        outcome = job_outcome or Outcome.COMPLETED
    elif run.status == "cancelled":
        outcome = Outcome.CANCELLED
    else:
        outcome = Outcome.FAILED if job_outcome is None or job_outcome.is_success else job_outcome
    reason = run.error["message"] if run.error else run.reason
    return Ending(
        outcome if run.status == "cancelled" else run.outcome or outcome,
        1_000 * (run.finished_at or run.created_at),
        reason,
        run.fix,
    )


def _facts(run: OlderRun) -> JobFacts:
    unknown = verification_of(kind="train", jury=None, ended=True, paid=[PaidUnits("unknown")])
    verification = run.verification or unknown
    return JobFacts(
        jobs=run.jobs, best_step=run.best_step, start_comparison=run.start_comparison, verification=verification
    )
