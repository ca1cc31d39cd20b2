"""Looks up a buyer's records and jobs in a snapshot of its journal, which works while `submit` is running."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from ...common.records import report_damage
from ...common.text import plain, utc_text
from ...ledger.identity_journal import open_buyer_journal, read_journal
from ...ledger.sqlite_journal import has_sqlite
from ...protocol.errors import LocalError
from ...protocol.limits.shared import ID_BYTES
from ...protocol.ports.machine import Journal
from ...scheduler.buyer.log.job_log import (
    RECORDS,
    JobLog,
    change_submission,
    last_number,
    number_named,
    read_job_log,
)
from ..limits import CANDIDATES_SHOWN_MAX, ID_SHOWN
from ..profile import identity_folder
from ..programs import ProgramFiles
from ..record.activity import JobActivity
from ..record.entries import RunLink
from ..record.job_record import JobRecord, Selection
from ..record.job_records import INDEX_FILE, JobRecords
from ..record.legacy.forgotten_runs import RESTORED, may_have_forgotten_runs, restore_forgotten_runs
from ..record.store import RunRecord
from ..record.writer import JobWriter
from .locations import resolve_location
from .script_results import SCRIPT_FILES, StoredScript
from .summary import JobSummary, summarise, summarise_record

ALL = Selection()
FIX_ID = "see cyxnode job list; --home and --name select the buyer; job watch takes the full id of anybody's job"


@dataclass(frozen=True, slots=True)
class JobIndex:
    """The jobs of one identity. `journal` is None when it never placed one."""

    folder: Path
    journal: Journal | None
    rpc: str = field(default="", repr=False)  # The endpoint from which a command has tried to update the contracts.
    chain_problem: str = ""  # Why that has failed.

    @property
    def records(self) -> JobRecords:
        """The index of the records, brought up to date with the journal. On a full or read-only disk, it is a copy."""
        if self.journal is None or not (last_number(self.journal) or (self.folder / INDEX_FILE).exists()):
            return JobRecords(self.folder, in_memory=not (self.folder / INDEX_FILE).exists())
        records = JobRecords(self.folder)
        try:
            records.catch_up(self.journal)
        except LocalError as error:
            if error.field != "run record":
                raise
            if os.access(self.folder, os.W_OK):
                report_damage(error)
            records = records.copy_in_memory()
            records.catch_up(self.journal)
            return records
        if may_have_forgotten_runs(self.journal):
            with suppress(LocalError):  # A snapshot cannot be written, and the next reader tries again.
                records.catch_up(self.journal, also=restore_forgotten_runs(self.folder, self.journal))
                self.journal.put(RESTORED, b"1")
        return records

    def running(self, job_log: JobLog) -> bool:
        """Return whether another process is following the job."""
        return ProgramFiles(self.folder).follows_elsewhere(job_log.number)

    def newest(self, selection: Selection, limit: int) -> list[JobRecord]:
        """Return up to `limit` records, newest first. A negative limit returns all."""
        return self.records.newest(selection, limit)

    def latest(self, limit: int, selection: Selection = ALL) -> list[JobLog]:
        """Return the logs of the newest `limit` records, newest first."""
        return [job_log for record in self.newest(selection, limit) for job_log in reversed(self.logs_of(record))]

    def logs_of(self, record: JobRecord) -> list[JobLog]:
        """Return the logs of a record's jobs, oldest first."""
        return self._logs(record.numbers)

    def record_of(self, job_log: JobLog) -> JobRecord | None:
        """Return the record to which a job belongs. A chat has none."""
        return self.records.of_job(job_log.number)

    def summary(self, record: JobRecord, reports: Mapping[int, JobActivity] | None = None) -> JobSummary:
        """Return a record's state, outcome and cost. `reports` are those of its workers, by job number."""
        return summarise_record(record, [self.job_summary(job_log, reports) for job_log in self.logs_of(record)])

    def job_summary(self, job_log: JobLog, reports: Mapping[int, JobActivity] | None = None) -> JobSummary:
        """Return the summary of one job, which may be only a part of its record."""
        report = None if reports is None else reports.get(job_log.number)
        record = self.record(job_log) if is_share(job_log) else None
        return summarise(job_log, running=self.running(job_log), record=record, report=report)

    def change_submission(self, job_log: JobLog, **changes: object) -> None:
        """Replace fields of a job's submission, such as its name, in a journal that can be written."""
        change_submission(job_log, **changes)
        self.records.catch_up(job_log.journal, also=[job_log.number])

    def find_record(self, text: str) -> JobRecord:
        """Return the record that `text` stands for, as in `find`. Raises LocalError, also for a chat."""
        record = self._without_job(text) if self.lookup(text, whole_run=True) is None else None
        if record is None and (record := self.record_of(self.find(text, whole_run=True))) is None:
            raise LocalError(f"{plain(text)} is a contract of a chat", field="job_id", fix="see cyxnode job explain")
        return record

    def find_records(self, texts: Iterable[str]) -> list[JobRecord]:
        """Resolve each text as `find_record` does, without repetitions. A sweep's name stands for all of its runs."""
        records = [record for text in texts for record in self.sweep(text) or [self.find_record(text)]]
        return list({record.id: record for record in records}.values())

    def sweep(self, name: str) -> list[JobRecord]:
        """Return the runs of the sweep with this name, oldest first."""
        return self.newest(Selection(sweep=name), -1)[::-1] if name else []

    def find(self, text: str, *, whole_run: bool = False) -> JobLog:
        """Return the job that `text` stands for: an id, the prefix of an id, or the name or id of a record.

        With `whole_run`, the name of a run of several jobs stands for its last one. That suits callers that read the
        run's record, but not those that would fetch or cancel only one node's share.

        Raises LocalError if no job or several jobs match.
        """
        if (job_log := self.lookup(text, whole_run=whole_run)) is None:
            if (record := self._without_job(text)) is not None:
                message = f"{plain(text)[:80]!r} has no job: {self.summary(record).view.with_reason('')}"
                raise LocalError(message, field="job_id", fix="see cyxnode job list")
            if runs := self.sweep(text):
                fix = f"give one of its runs, such as {plain(runs[0].name)}; `cyxnode job list` names the best"
                raise LocalError(f"{plain(text)[:80]!r} is a sweep", field="job_id", fix=fix)
            message = f"no job of this buyer has the name or id prefix {plain(text)[:80]!r}"
            raise LocalError(message, field="job_id", fix=FIX_ID)
        return job_log

    def find_to_cancel(self, text: str) -> JobLog:
        """Resolve `text` as `find` does, except that a reused name stands for its only job that has not ended."""
        open_logs = [job_log for job_log in self.named(text) if not job_log.ended]
        return open_logs[0] if len(open_logs) == 1 and not is_share(open_logs[0]) else self.find(text)

    def lookup(self, text: str, *, whole_run: bool = False) -> JobLog | None:
        """Resolve `text` as `find` does, but return None if no job matches. A whole id is never ambiguous."""
        if self.journal is None or not text:
            return None
        if number := number_named(self.journal, text):
            return read_job_log(self.journal, number)
        records = self.records
        ids = {number: job_id for job_id, number in records.numbers_with_prefix(text).items()}
        named_records = records.newest(Selection(name=text), -1) or list(filter(None, [records.get(text)]))
        run_numbers = self._without_cancelled_drafts([number for record in named_records for number in record.numbers])
        numbers = sorted({*ids, *run_numbers}, reverse=True)
        is_one_run = len(numbers) > 1 and not ids and any({*numbers} <= {*record.numbers} for record in named_records)
        if len(numbers) < 2 or (whole_run and is_one_run):
            return read_job_log(self.journal, numbers[0]) if numbers else None
        candidates = []
        for number in numbers[:CANDIDATES_SHOWN_MAX]:
            if number in ids:
                candidates.append(ids[number])
            elif (job_log := read_job_log(self.journal, number)) is not None:
                candidates.append(f"{job_log.name[:ID_SHOWN]} of {utc_text(job_log.placed_at_ms // 1_000)}")
        suffix = f" and {len(numbers) - len(candidates)} more" if len(numbers) > len(candidates) else ""
        fix = f"give {'the id' if run_numbers else 'a longer prefix'} of one of them: {', '.join(candidates)}{suffix}"
        last_share = read_job_log(self.journal, numbers[0]) if is_one_run else None
        if last_share is not None and (run_weights := self.run_weights(last_share)):
            fix = f"the run's model is {run_weights}; for one node's share, {fix}"
        message = f"{plain(text)!r} matches {len(numbers)} jobs{' of one run' if is_one_run else ''}"
        raise LocalError(message, field="job_id", fix=fix)

    def named(self, name: str) -> list[JobLog]:
        """Return the jobs with this run name, newest first. There are none if it is also the prefix of an id."""
        records = self.records
        if not name or records.numbers_with_prefix(name):
            return []
        return self.latest(-1, Selection(name=name))

    def run_names(self) -> set[str]:
        """Return the names of all runs and sweeps."""
        return self.records.names()

    def is_id(self, text: str) -> bool:
        """Return whether `text` is the whole id of one of the jobs."""
        return self.journal is not None and len(text) > ID_BYTES and bool(number_named(self.journal, text))

    def record(self, job_log: JobLog) -> RunRecord | None:
        """Return the record of a job's run, or None if the job is older, trains nothing, or its record was deleted."""
        if job_log.placed is None or not job_log.placed.run:
            return None
        return self.run_record(RunLink.decode(job_log.placed.run).id)

    def run_record(self, record_id: str) -> RunRecord | None:
        """Return the settings, curves and files of a record, or None if it is no training or was deleted."""
        record = RunRecord.open(self.folder, record_id)
        return record if record.folder.is_dir() else None

    def run_weights(self, job_log: JobLog) -> str:
        """Return the path of the combined model if the job is one node's share of a finished run, or else ""."""
        with suppress(LocalError):  # A damaged record must not keep anybody from the job's own files.
            if (record := self.record(job_log)) is not None:
                with closing(record):
                    return record.combined_weights()
        return ""

    def record_writer(self, job_log: JobLog) -> JobWriter | None:
        if job_log.placed is None or self.record(job_log) is None:
            return None
        return JobWriter(self.folder, job_log.placed.run, has_ended=job_log.ended)

    def results_folder(self, job_log: JobLog) -> Path:
        """Return the folder that holds a job's result files."""
        location = job_log.placed.results if job_log.placed is not None else ""
        return resolve_location(location, self.folder, lambda folder: bool(_files_in(folder, job_log.name)))

    def results(self, job_log: JobLog) -> dict[str, str]:
        """Return the paths of a job's existing files, keyed as in RESULT_FILES and SCRIPT_FILES."""
        return _files_in(self.results_folder(job_log), job_log.name)

    def script(self, job_log: JobLog) -> StoredScript:
        """Return a script job with the places of its log and files. Raises LocalError for another kind of job."""
        return StoredScript(job_log, self.results_folder(job_log))

    def _without_job(self, text: str) -> JobRecord | None:
        """Return the newest record with this id or name, for a caller that has found no job."""
        records = self.records
        return records.get(text) or next(iter(records.newest(Selection(name=text), 1) if text else ()), None)

    def _logs(self, numbers: Iterable[int]) -> list[JobLog]:
        journal = self.journal
        return [] if journal is None else list(filter(None, (read_job_log(journal, number) for number in numbers)))

    def _without_cancelled_drafts(self, numbers: list[int]) -> list[int]:
        """Return the numbers of namesakes, among which cancelled drafts count only if there is no other job."""
        if len(numbers) < 2:
            return numbers
        drafts = {job_log.number for job_log in self._logs(numbers) if job_log.is_draft and job_log.ended}
        return [number for number in numbers if number not in drafts] or numbers


def is_share(job_log: JobLog) -> bool:
    """Return whether a job is one node's share of one round of a multi-node run."""
    link = "" if job_log.placed is None else job_log.placed.run
    return bool(link) and RunLink.decode(link).round_index is not None


def _files_in(folder: Path, job: str) -> dict[str, str]:
    paths = {kind: folder / f"{job}.{suffix}" for kind, suffix in {**SCRIPT_FILES, **RESULT_FILES}.items()}
    return {
        kind: str(path) for kind, path in paths.items() if (os.path.isdir if kind == "folder" else os.path.isfile)(path)
    }


RESULTS = {"weights": "safetensors", "outputs": "outputs.safetensors", "answers": "answers.json"}
"""The file name suffix of each kind of result. A job produces one kind."""
RESULT_FILES = {**RESULTS, "receipt": "receipt.json"}


@contextmanager
def open_job_index(home: Path, name: str) -> Iterator[JobIndex]:
    """Open an identity's jobs for reading.

    The journal of an earlier release is migrated if possible. Raises LocalError if it is damaged.
    """
    folder = identity_folder(home, name)
    path = folder / "journal"
    if not path.is_dir():
        yield JobIndex(folder, None)
        return
    with ExitStack() as stack:
        journal = stack.enter_context(read_journal(path))
        if may_have_forgotten_runs(journal) or (not has_sqlite(path) and any(journal.items(RECORDS))):
            # A node may have it open, or the disk is read-only.
            with suppress(LocalError), closing(open_buyer_journal(path)) as writable_journal:
                JobIndex(folder, writable_journal).records.close()
                journal = stack.enter_context(read_journal(path))
        yield JobIndex(folder, journal)
