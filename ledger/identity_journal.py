"""Opens the one journal of an identity, in whichever database its folder holds.

A node's journal is a LevelDB, as every journal was up to release 0.3.0. It moves to SQLite when the identity first
acts as a buyer, and a node of that identity then uses the SQLite database too.
"""

from __future__ import annotations

import shutil
import sqlite3
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from ..protocol.errors import LocalError
from ..protocol.ports.machine import Journal
from .journal import JOURNAL_FORMAT, JournalInUse, LevelJournal, MemoryJournal, has_leveldb, has_plyvel, unusable_store
from .journal_copy import copy_leveldb, open_copy
from .limits import JOURNAL_LOCK_RETRY_S, JOURNAL_LOCK_TIMEOUT_S
from .locks import FileLock
from .sqlite_conversion import move_to_sqlite
from .sqlite_journal import DATABASE_FILE, SqliteJournal, has_sqlite
from .store_format import FORMAT_FILE


def open_buyer_journal(folder: Path) -> SqliteJournal:
    """Open the SQLite journal, first creating it from any existing LevelDB.

    Raises LocalError while a node has that LevelDB open.
    """
    if not has_sqlite(folder):
        with _creation_lock(folder):
            if not has_sqlite(folder):
                move_to_sqlite(folder, JOURNAL_FORMAT)
    return SqliteJournal(folder)


def open_node_journal(folder: Path) -> LevelJournal | SqliteJournal:
    """Open a node's journal. It moves to SQLite if plyvel is not installed, as on ARM and from Python 3.13 on."""
    if not has_plyvel():
        return open_buyer_journal(folder)
    with _creation_lock(folder):
        return SqliteJournal(folder) if has_sqlite(folder) else LevelJournal(folder)


@contextmanager
def read_journal(folder: Path) -> Iterator[Journal]:
    """Open a read-only snapshot of a journal, even while another process has it open."""
    with ExitStack() as stack:
        journal: Journal | None = None
        if folder.is_dir() and not has_leveldb(folder) and not has_sqlite(folder):  # it is just being created
            JOURNAL_FORMAT.check(folder)
            yield MemoryJournal()
            return
        try:
            journal = None if has_sqlite(folder) else stack.enter_context(open_copy(folder))
        except LocalError:
            if not has_sqlite(folder):
                raise
        if journal is None or has_sqlite(folder):  # also if it moved while the LevelDB was copied
            journal = stack.enter_context(closing(SqliteJournal(folder, snapshot=True)))
        yield journal


def copy_database(path: Path, copy: Path) -> None:
    """Copy a LevelDB or SQLite store that may be in use into the new folder `copy`. Raises LocalError or OSError."""
    if not has_sqlite(path):
        return copy_leveldb(path, copy)
    copy.mkdir()
    shutil.copyfile(path / FORMAT_FILE, copy / FORMAT_FILE)
    try:
        with (
            closing(sqlite3.connect(path / DATABASE_FILE)) as source,
            closing(sqlite3.connect(copy / DATABASE_FILE)) as target,
        ):
            source.backup(target)
    except sqlite3.Error as error:
        fix = "check its owner, its permissions and the free disk space"
        raise LocalError(f"{path} cannot be copied: {error}", field="data dir", fix=fix) from error


@contextmanager
def _creation_lock(folder: Path) -> Iterator[None]:
    """Hold the lock that keeps two processes from each creating a database in the folder."""
    try:
        folder.parent.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise unusable_store(folder, str(error.strerror)) from error
    lock = FileLock(folder.with_name(f"{folder.name}.open"))
    deadline_s = time.monotonic() + JOURNAL_LOCK_TIMEOUT_S
    while not lock.acquire():
        if time.monotonic() > deadline_s:
            raise JournalInUse(folder)
        time.sleep(JOURNAL_LOCK_RETRY_S)
    try:
        yield
    finally:
        lock.release()
