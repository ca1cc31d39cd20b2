"""A journal in one SQLite database in WAL mode, which several processes read and write at the same time.

Buyers always use it. Nodes and the chain use it where plyvel is not installed.
SQLite does not notice a changed byte inside a record, so each record carries a checksum.
"""

from __future__ import annotations

import os
import sqlite3
import threading
import zlib
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path

from ..common.disk_space import lacks_room
from ..common.files import replace_file, sync_folder
from ..protocol.errors import DiskFull, LocalError
from .journal import JOURNAL_FORMAT, PROBE_BYTES, JournalInUse, damaged_store, unusable_store
from .limits import JOURNAL_LOCK_TIMEOUT_S
from .store_format import Records, StoreFormat

DATABASE_FILE = "records.sqlite3"
_UNSTATED_VERSION = 4  # Releases 0.4.0 and 0.5.0 set no `user_version`, and all their databases have this format.
_SCHEMA = "CREATE TABLE records (key BLOB PRIMARY KEY, value BLOB NOT NULL, checksum INTEGER NOT NULL) WITHOUT ROWID"
_SELECT = "SELECT key, value, checksum FROM records"
_WRITE = "INSERT OR REPLACE INTO records VALUES (?, ?, ?)"
_DAMAGE = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ERROR}  # SQLITE_ERROR: the table is missing


def has_sqlite(folder: Path) -> bool:
    return (folder / DATABASE_FILE).exists()


def create_database(folder: Path, records: Records, store_format: StoreFormat = JOURNAL_FORMAT) -> None:
    """Create the database with `records` atomically. Only one process may call this at a time."""
    draft = folder / f"{DATABASE_FILE}.partial"
    with _local_errors(folder):
        folder.mkdir(parents=True, exist_ok=True)
        store_format.mark(folder)
        for stale_file in folder.glob(f"{DATABASE_FILE}?*"):  # an earlier draft, or the log of a deleted database
            stale_file.unlink()
        with closing(sqlite3.connect(draft, isolation_level=None)) as database:
            database.executescript(f"PRAGMA fullfsync = ON; PRAGMA synchronous = FULL; BEGIN; {_SCHEMA}")
            database.executemany(_WRITE, ((key, value, _checksum(key, value)) for key, value in records))
            database.execute(f"PRAGMA user_version = {store_format.version}")
            database.commit()
            database.execute("PRAGMA journal_mode = WAL").fetchall()
        replace_file(draft, folder / DATABASE_FILE)
    sync_folder(folder)


class SqliteJournal:
    """Implements the `Journal` port on the database in `folder`.

    An older database is migrated. A `snapshot` is read-only, and shows the records as they were when it was opened.
    Methods raise DiskFull while there is no room, and LocalError if the database is damaged or cannot be written.
    """

    def __init__(self, folder: Path, *, snapshot: bool = False, store_format: StoreFormat = JOURNAL_FORMAT) -> None:
        self._folder = folder
        self._mutex = threading.RLock()
        store_format.check(folder)
        with _local_errors(folder):
            self._database = _connect(folder, snapshot)
            try:
                self._database.executescript("PRAGMA fullfsync = ON; PRAGMA journal_size_limit = 0")
                if self._version(store_format) < store_format.version:
                    if snapshot:
                        self._move_to_memory()
                    else:
                        store_format.mark(folder)  # No older release may open a store that is half migrated.
                    self._migrate(store_format)
                if snapshot:
                    self._database.executescript("PRAGMA query_only = ON; BEGIN")
                self._database.execute(f"{_SELECT} LIMIT 1").fetchall()
            except BaseException:
                self._database.close()
                raise

    def _version(self, store_format: StoreFormat) -> int:
        """Return the format version that the records have reached."""
        [(version,)] = self._database.execute("PRAGMA user_version").fetchall()
        return store_format.parse_version(self._folder, b"%d" % (version or _UNSTATED_VERSION))

    def _move_to_memory(self) -> None:
        """Continue on a copy in memory, which a reader may migrate."""
        with closing(self._database) as original:
            self._database = sqlite3.connect(":memory:", isolation_level=None, check_same_thread=False)
            original.backup(self._database)

    def _migrate(self, store_format: StoreFormat) -> None:
        """Run the missing migrations in one transaction, together with the version that they reach."""
        with self._database:
            self._database.executescript("PRAGMA synchronous = FULL; BEGIN IMMEDIATE")
            # The version is read again under the lock, since another process may have migrated meanwhile.
            for migration in store_format.migrations[self._version(store_format) - 1 :]:
                for key, value in migration(list(self.items(b""))).items():
                    self._write(key, value or b"", "FULL")
            self._database.execute(f"PRAGMA user_version = {store_format.version}")

    def put(self, key: bytes, value: bytes) -> None:
        """Store a record; an empty value deletes it. It is on disk when this returns, or when `exclusive` ends."""
        self._write(key, value, "FULL")

    def note(self, key: bytes, value: bytes) -> None:
        """Store a record without syncing. It survives a process crash, and is synced by the next `put`."""
        self._write(key, value, "NORMAL")

    def write_batch(self, changes: Mapping[bytes, bytes | None], *, sync: bool) -> None:
        """Apply all of the changes or none. An empty value or None deletes its key. Not for use inside `exclusive`."""
        synchronous = "FULL" if sync else "NORMAL"
        with self._mutex, _local_errors(self._folder), self._database:  # the connection commits or rolls back
            self._database.executescript(f"PRAGMA synchronous = {synchronous}; BEGIN IMMEDIATE")
            for key, value in changes.items():
                self._write(key, value or b"", synchronous)

    def get(self, key: bytes) -> bytes | None:
        return next((value for _, value in self._read("key = ?", key)), None)

    def items(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Return a snapshot of the records under `prefix`, in key order."""
        if not (stem := prefix.rstrip(b"\xff")):
            return self._read("key >= ?", prefix)
        return self._read("key >= ? AND key < ?", prefix, stem[:-1] + bytes([stem[-1] + 1]))

    @contextmanager
    def exclusive(self) -> Iterator[None]:
        """Block other processes' writes while open. As in the other journals, an exception rolls nothing back."""
        with self._mutex:
            with _local_errors(self._folder):
                is_outermost = not self._database.in_transaction
                if is_outermost:
                    self._database.executescript("PRAGMA synchronous = FULL; BEGIN IMMEDIATE")
            try:
                yield
            finally:
                if is_outermost:
                    with _local_errors(self._folder):
                        try:
                            self._database.commit()
                        finally:
                            self._database.rollback()  # a failed commit must not keep the lock

    def close(self) -> None:
        """Close the database. Calling this again has no effect."""
        with self._mutex:
            self._database.close()

    def _write(self, key: bytes, value: bytes, synchronous: str) -> None:
        with self._mutex, _local_errors(self._folder):
            if not self._database.in_transaction:
                self._database.execute(f"PRAGMA synchronous = {synchronous}")
            if value:
                self._database.execute(_WRITE, (key, value, _checksum(key, value)))
            else:
                self._database.execute("DELETE FROM records WHERE key = ?", (key,))

    def _read(self, condition: str, *bounds: bytes) -> Iterator[tuple[bytes, bytes]]:
        with self._mutex, _local_errors(self._folder):
            rows = self._database.execute(f"{_SELECT} WHERE {condition} ORDER BY key", bounds).fetchall()
        for key, value, checksum in rows:
            if not (isinstance(key, bytes) and isinstance(value, bytes) and checksum == _checksum(key, value)):
                raise damaged_store(self._folder, "a record does not match its checksum")
        return (row[:2] for row in rows)


def _connect(folder: Path, snapshot: bool) -> sqlite3.Connection:
    path = folder.absolute() / DATABASE_FILE
    # A reader of a WAL database creates files beside it, which it cannot do on a read-only disk.
    is_immutable = snapshot and not os.access(folder, os.W_OK) and not path.with_name(f"{path.name}-wal").exists()
    target = f"{path.as_uri()}?immutable=1" if is_immutable else path
    return sqlite3.connect(
        target, timeout=JOURNAL_LOCK_TIMEOUT_S, isolation_level=None, check_same_thread=False, uri=is_immutable
    )


def _checksum(key: bytes, value: bytes) -> int:
    return zlib.crc32(value, zlib.crc32(key))


@contextmanager
def _local_errors(folder: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise unusable_store(folder, error.strerror or str(error)) from error
    except sqlite3.Error as error:
        code = getattr(error, "sqlite_errorcode", 0) & 0xFF  # without the extended part
        if code == sqlite3.SQLITE_BUSY:
            raise JournalInUse(folder, "resume or end the suspended cyxnode process of this identity") from error
        if code in _DAMAGE:
            raise damaged_store(folder, str(error)) from error
        # SQLite hides the errno of an exceeded quota, and of a full disk when it creates or maps a file.
        may_be_full = code in (sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN)
        if code == sqlite3.SQLITE_FULL or (may_be_full and lacks_room(folder, PROBE_BYTES)):
            raise DiskFull(f"{folder}: {error}", field="data dir") from error
        if code == sqlite3.SQLITE_IOERR:
            raise LocalError(f"{folder}: {error}", field="data dir", fix="free some disk space") from error
        raise unusable_store(folder, str(error)) from error
