"""A buyer's jobs as its journal has them: read from a snapshot, so that a running `submit` is not in the way."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from ...common.text import plain
from ...ledger.identity_journal import open_buyer_journal, read_journal
from ...ledger.sqlite_journal import has_sqlite
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError, LocalError
from ...protocol.ports.machine import Journal
from ...scheduler.buyer.log.job_log import RECORDS, JobLog, numbers_named, read_job_log, read_job_logs
from ..limits import CANDIDATES_SHOWN_MAX
from ..profile import identity_folder, program_id
from ..programs import ProgramFiles
from .explanation import OnChain
from .locations import resolve_location

FIX_ID = "see cyxnode job list; --home and --name select the buyer; cyxnode job watch follows other buyers' jobs"


@dataclass(frozen=True, slots=True)
class JobIndex:
    """The jobs of one identity. `journal` is None when it never placed one."""

    folder: Path
    journal: Journal | None

    def running(self, told: JobLog) -> bool:
        """Whether a program is following the job."""
        return ProgramFiles(self.folder).follows_elsewhere(told.number)

    def latest(self, limit: int) -> list[JobLog]:
        """Newest first."""
        return list(read_job_logs(self.journal, limit)) if self.journal is not None else []

    def find(self, text: str) -> JobLog:
        """The job whose id begins with `text`, or the order of that number; LocalError names the candidates."""
        named = numbers_named(self.journal, text) if self.journal is not None and text else {}
        if len(set(named.values())) > 1:
            shown = sorted(named)[:CANDIDATES_SHOWN_MAX]
            more = f" and {len(named) - len(shown)} more" if len(named) > len(shown) else ""
            fix = f"give a longer prefix of one of {', '.join(shown)}{more}"
            raise LocalError(f"{plain(text)!r} matches {len(named)} jobs", field="job_id", fix=fix)
        told = None
        if self.journal is not None and named:
            told = read_job_log(self.journal, next(iter(named.values())))
        if told is None:
            raise LocalError(f"no job of this buyer begins with {plain(text)[:80]!r}", field="job_id", fix=FIX_ID)
        return told

    def results_folder(self, told: JobLog) -> Path:
        """Where the files of a job are put."""
        named = told.placed.results if told.placed is not None else ""
        return resolve_location(named, self.folder, lambda folder: bool(_files_in(folder, told.name)))

    def results(self, told: JobLog) -> dict[str, str]:
        """The files that a job has left, by what they are."""
        return _files_in(self.results_folder(told), told.name)


def _files_in(folder: Path, job: str) -> dict[str, str]:
    paths = {what: folder / f"{job}.{suffix}" for what, suffix in RESULT_FILES.items()}
    return {what: str(path) for what, path in paths.items() if os.path.isfile(path)}


RESULTS = {"weights": "safetensors", "outputs": "outputs.safetensors", "answers": "answers.json"}
"""What a job may bring, one of them, and how the names of their files end."""
RESULT_FILES = {**RESULTS, "receipt": "receipt.json"}


@contextmanager
def open_job_index(home: Path, name: str) -> Iterator[JobIndex]:
    """A LevelDB that holds jobs is moved to SQLite on the way. LocalError when the journal is damaged."""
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


async def ask_chain(rpc: str, program: str | None, told: JobLog) -> OnChain | None:
    """What the chain says of a job that its `submit` left; None of one that never had an id."""
    if told.job is None:
        return None
    from ...ledger.client.http import open_http_rpc
    from ...ledger.client.ledger import LedgerClient

    named = told.jobs[-1]
    async with open_http_rpc(rpc) as client:
        ledger = LedgerClient(client, KeyPair.generate(), named.program if program is None else program_id(program))
        try:
            if (await ledger.config()).genesis != named.genesis:
                return OnChain(fault="--rpc belongs to another network")
            return OnChain(await ledger.contract(told.job))
        except CyxError as error:
            return OnChain(fault=str(error))
