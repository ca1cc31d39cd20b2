"""Reads a running node's journal from a copy of its files, because LevelDB admits only one process.

LevelDB only appends to its files or replaces them whole. If no file is added, removed or replaced during the copy, the
copy equals what a crash would leave, and lacks at most the writes in progress. Otherwise it is made again.
"""

from __future__ import annotations

import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from ..protocol.errors import LocalError, file_errors
from .journal import JOURNAL_FORMAT, LevelJournal, MemoryJournal, has_plyvel, read_without_plyvel
from .limits import JOURNAL_COPY_RETRY_S, JOURNAL_COPY_TRIES_MAX

APPENDED = ".log"
SKIPPED = {"LOCK", "LOG", "LOG.old"}
_FIELD = "data dir"


@contextmanager
def open_copy(path: Path) -> Iterator[LevelJournal | MemoryJournal]:
    """Open a temporary copy of the journal at `path`. Raises LocalError if it is damaged or unreadable."""
    with tempfile.TemporaryDirectory(prefix="cyxnode-journal-", ignore_cleanup_errors=True) as folder:
        copy = Path(folder) / "copy"
        fix = "check its owner, its permissions and the free disk space"
        with file_errors(f"{path} cannot be read", field=_FIELD, fix=fix):
            copy_leveldb(path, copy)
        with closing(LevelJournal(path, copy) if has_plyvel() else _load(path, copy)) as journal:
            yield journal


def _load(path: Path, copy: Path) -> MemoryJournal:
    return MemoryJournal(read_without_plyvel(path, JOURNAL_FORMAT, copy))


def copy_leveldb(path: Path, copy: Path) -> None:
    if not path.is_dir():
        raise LocalError(f"{path} does not exist", field=_FIELD, fix="give the --home and --name of an identity")
    for _ in range(JOURNAL_COPY_TRIES_MAX):
        copy.mkdir()
        try:
            before = _listing(path)
            for name in before:
                shutil.copyfile(path / name, copy / name)
            if _listing(path) == before:
                return
        except FileNotFoundError:
            pass  # the owner has just removed it
        shutil.rmtree(copy)
        time.sleep(JOURNAL_COPY_RETRY_S)
    fix = "try again in a moment"
    raise LocalError(f"{path} changes faster than it can be copied", field=_FIELD, fix=fix)


def _listing(path: Path) -> dict[str, tuple[int, int]]:
    """Return each file's inode and size, to detect changes. A log's size is ignored, since appends are harmless."""
    listing = {}
    for file in path.iterdir():
        if file.name not in SKIPPED and file.is_file():
            status = file.stat()
            listing[file.name] = (status.st_ino, 0 if file.suffix == APPENDED else status.st_size)
    return listing
