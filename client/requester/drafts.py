"""Opens the draft of a command's job before the command has a session."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from ...ledger.identity_journal import open_buyer_journal
from ...protocol.units import JobKind
from ...scheduler.buyer.draft import Draft, drafting
from ..programs import ProgramFiles
from ..world import SystemClock


@contextmanager
def open_draft(identity: Path, kind: JobKind, name: str) -> Iterator[Draft]:
    with (
        closing(open_buyer_journal(identity / "journal")) as journal,
        drafting(journal, ProgramFiles(identity), SystemClock(), kind, "a job that is being prepared", name) as draft,
    ):
        yield draft
