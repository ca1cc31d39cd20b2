"""Moves a store from LevelDB to SQLite, with or without plyvel."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from .journal import JournalInUse, LevelJournal, has_leveldb, has_plyvel, read_without_plyvel, unusable_store
from .sqlite_journal import create_database
from .store_format import StoreFormat

_LEVELDB_FILE = re.compile(r"CURRENT|LOCK|LOG(\.old)?|MANIFEST-\d+|\d+\.(ldb|sst|log)")


def move_to_sqlite(folder: Path, store_format: StoreFormat) -> None:
    """Create the SQLite database, with the records of the folder's LevelDB if there is one.

    The LevelDB stays authoritative until the complete database has been renamed into place, and is deleted only then.
    Only one process may call this at a time.
    """
    store_format.check(folder)
    if not has_leveldb(folder):
        create_database(folder, (), store_format)
        return
    if has_plyvel():
        with closing(LevelJournal(folder, store_format=store_format)) as leveldb:
            create_database(folder, leveldb.items(b""), store_format)
    else:
        with _leveldb_lock(folder):
            create_database(folder, read_without_plyvel(folder, store_format).items(), store_format)
    for path in folder.iterdir():
        if _LEVELDB_FILE.fullmatch(path.name):
            with suppress(OSError):  # nothing reads it again
                path.unlink()


@contextmanager
def _leveldb_lock(folder: Path) -> Iterator[None]:
    """Hold LevelDB's own lock, because an installation that has plyvel may be running on the same folder."""
    try:
        import fcntl
    except ImportError:  # no release opens a LevelDB on Windows
        yield
        return
    try:
        lock_file = (folder / "LOCK").open("ab")
    except OSError as error:
        raise unusable_store(folder, str(error.strerror)) from error
    with lock_file:
        try:
            fcntl.lockf(lock_file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            raise JournalInUse(folder) from error
        yield
