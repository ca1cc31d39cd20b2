"""Looks up a buyer's jobs in a snapshot of its journal, which works while `submit` is running."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from ...common.text import plain, utc_text
from ...ledger.identity_journal import open_buyer_journal, read_journal
from ...ledger.sqlite_journal import has_sqlite
from ...protocol.errors import LocalError
from ...protocol.limits.shared import ID_BYTES
from ...protocol.ports.machine import Journal
from ...scheduler.buyer.log.job_log import (
    RECORDS,
    JobLog,
    numbers_named,
    numbers_of_run,
    read_job_log,
    read_job_logs,
    read_submissions,
)
from ..limits import CANDIDATES_SHOWN_MAX, ID_SHOWN
from ..profile import identity_folder
from ..programs import ProgramFiles
from ..record.entries import RunLink
from ..record.store import RunRecord
from ..record.writer import JobWriter
from .locations import resolve_location
from .script_results import SCRIPT_FILES, StoredScript

FIX_ID = "see cyxnode job list; --home and --name select the buyer; job watch takes the full id of anybody's job"


@dataclass(frozen=True, slots=True)
class JobIndex:
    """The jobs of one identity. `journal` is None when it never placed one."""

    folder: Path
    journal: Journal | None
    rpc: str = field(default="", repr=False)  # The endpoint from which a command has tried to update the contracts.
    chain_problem: str = ""  # Why that has failed.

    def running(self, job_log: JobLog) -> bool:
        """Return whether another process is following the job."""
        return ProgramFiles(self.folder).follows_elsewhere(job_log.number)

    def latest(self, limit: int) -> list[JobLog]:
        """Return up to `limit` job logs, newest first."""
        return list(read_job_logs(self.journal, limit)) if self.journal is not None else []

    def find(self, text: str, *, whole_run: bool = False) -> JobLog:
        """Return the job that `text` stands for: an id, the prefix of an id, or the name of a run.

        With `whole_run`, the name of a run of several jobs stands for its last one. That suits callers that read the
        run's record, but not those that would fetch or cancel only one node's share.

        Raises LocalError if no job or several jobs match.
        """
        if (job_log := self.lookup(text, whole_run=whole_run)) is None:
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
        matches = numbers_named(self.journal, text)
        ids = {number: job_id for job_id, number in matches.items()}
        run_numbers = [] if text in matches else _without_cancelled_drafts(self.journal, text)
        numbers = sorted({*ids, *run_numbers}, reverse=True)
        is_one_run = len(numbers) > 1 and not ids and _names_one_run(self.journal, set(numbers))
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
        if self.journal is None or not name or numbers_named(self.journal, name):
            return []
        job_logs = (read_job_log(self.journal, number) for number in numbers_of_run(self.journal, name))
        return [job_log for job_log in job_logs if job_log is not None]

    def run_names(self) -> set[str]:
        return set() if self.journal is None else {submission.name for _, submission in read_submissions(self.journal)}

    def is_id(self, text: str) -> bool:
        """Return whether `text` is the whole id of one of the jobs."""
        return self.journal is not None and len(text) > ID_BYTES and text in numbers_named(self.journal, text)

    def record(self, job_log: JobLog) -> RunRecord | None:
        """Return the record of a job's run, or None if the job is older, trains nothing, or its record was deleted."""
        if job_log.placed is None or not job_log.placed.run:
            return None
        record = RunRecord.open(self.folder, RunLink.decode(job_log.placed.run).id)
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


def is_share(job_log: JobLog) -> bool:
    """Return whether a job is one node's share of one round of a multi-node run."""
    link = "" if job_log.placed is None else job_log.placed.run
    return bool(link) and RunLink.decode(link).round_index is not None


def _without_cancelled_drafts(journal: Journal, name: str) -> list[int]:
    """Return the numbers of the jobs with this run name. Cancelled drafts count only if there is no other job."""
    numbers = numbers_of_run(journal, name)
    if len(numbers) < 2:
        return numbers
    job_logs = (read_job_log(journal, number) for number in numbers)
    drafts = {job_log.number for job_log in job_logs if job_log is not None and job_log.is_draft and job_log.ended}
    return [number for number in numbers if number not in drafts] or numbers


def _names_one_run(journal: Journal, numbers: Collection[int]) -> bool:
    """Return whether all these jobs share one run's record."""
    links = [submission.run for number, submission in read_submissions(journal) if number in numbers]
    return all(links) and len({RunLink.decode(link).id for link in links}) == 1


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

    A LevelDB journal with jobs is converted to SQLite if possible. Raises LocalError if the journal is damaged.
    """
    folder = identity_folder(home, name)
    path = folder / "journal"
    if not path.is_dir():
        yield JobIndex(folder, None)
        return
    with read_journal(path) as journal:
        if not has_sqlite(path) and any(journal.items(RECORDS)):
            with suppress(LocalError):  # a node has it open, or the disk is read-only
                open_buyer_journal(path).close()
        yield JobIndex(folder, journal)
