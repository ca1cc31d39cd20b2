"""The SQLite file of a run record, or of the index of all records. A killed process loses no committed transaction.

A run's file is in WAL mode, so that readers never wait for its steady writer. The index is rarely written.
"""

from __future__ import annotations

import json
import os
import sqlite3
import threading
import weakref
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import msgspec

from ...protocol.errors import LocalError
from ...protocol.stored import refuse_newer

RECORD_VERSION = 1
LOCK_TIMEOUT_S = 5.0
HAS_VALIDATION_LOSS = "instr(entry, CAST('validation_loss' AS BLOB))"  # MessagePack stores names as plain text.
_SCHEMA = f"""
BEGIN;
PRAGMA user_version = {RECORD_VERSION};
CREATE TABLE documents (name TEXT PRIMARY KEY, json BLOB NOT NULL);
CREATE TABLE events (
    number INTEGER PRIMARY KEY AUTOINCREMENT, node INTEGER NOT NULL, step INTEGER, entry BLOB NOT NULL,
    UNIQUE (node, step)
);
CREATE INDEX evaluations ON events (node, step) WHERE {HAS_VALIDATION_LOSS};
CREATE TABLE losses (node INTEGER, step INTEGER, loss REAL NOT NULL, PRIMARY KEY (node, step)) WITHOUT ROWID;
COMMIT;
PRAGMA journal_mode = WAL;
"""


class RecordDatabase:
    """Connects on first use, and lets one thread at a time run a transaction. All failures are raised as LocalError.

    Without a `path`, it lies in memory. With a `shared_schema`, whichever process first uses it creates it.
    """

    def __init__(self, path: Path | None, *, shared_schema: str = "") -> None:
        self._path = path
        self._shared_schema = shared_schema
        self._lock = threading.Lock()
        self._connection: sqlite3.Connection | None = None

    def __reduce__(self) -> tuple[type[RecordDatabase], tuple[Path | None]]:
        return RecordDatabase, (self._path,)

    def create(self) -> None:
        """Create the file of a run."""
        assert self._path is not None
        with self._local_errors():
            for folder in reversed(self._path.parents[:3]):  # The identity's folder may be new as well.
                folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            with closing(sqlite3.connect(self._path, isolation_level=None)) as connection:
                connection.executescript(_SCHEMA)

    @contextmanager
    def transaction(self, *, writes: bool = False) -> Iterator[sqlite3.Connection]:
        with self._lock, self._local_errors():
            if self._connection is None:
                self._connection = self._connect()
            with self._connection:
                self._connection.execute("BEGIN IMMEDIATE" if writes else "BEGIN")
                yield self._connection

    def copy_to(self, other: RecordDatabase) -> None:
        """Copy the content into an unused database, unless it cannot be read."""
        with suppress(LocalError), self.transaction() as connection:
            other._connection = other._connect()
            connection.backup(other._connection)

    def close(self) -> None:
        """Release the open files until the next transaction."""
        with self._lock:
            if self._connection is not None:
                self._connection.close()
                self._connection = None

    def _connect(self) -> sqlite3.Connection:
        connection = sqlite3.connect(
            self._uri(), timeout=LOCK_TIMEOUT_S, isolation_level=None, check_same_thread=False, uri=True
        )
        try:
            (version,) = connection.execute("PRAGMA user_version").fetchone()
            refuse_newer(str(self._path), version, RECORD_VERSION, field="run record")
            connection.execute("PRAGMA synchronous = NORMAL")
            if self._shared_schema and not version:
                connection.executescript(
                    f"BEGIN IMMEDIATE; {self._shared_schema} PRAGMA user_version = {RECORD_VERSION}; COMMIT"
                )
        except BaseException:
            connection.close()
            raise
        weakref.finalize(self, connection.close).atexit = False  # At exit, a job's thread may still be writing.
        return connection

    def _uri(self) -> str:
        if self._path is None:
            return "file::memory:"
        if self._shared_schema:
            self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            return self._path.as_uri()
        # A reader of a WAL database creates files beside it, which it cannot do on a read-only disk.
        is_immutable = not os.access(self._path.parent, os.W_OK) and not os.path.exists(f"{self._path}-wal")
        return self._path.as_uri() + ("?mode=ro&immutable=1" if is_immutable else "?mode=rw")

    @contextmanager
    def _local_errors(self) -> Iterator[None]:
        try:
            yield
        except (OSError, sqlite3.Error, msgspec.DecodeError, json.JSONDecodeError) as error:
            fix = "check the disk's free space and permissions, or restore the file from a backup"
            if self._shared_schema:
                fix += "; if you delete it, it is rebuilt without sweeps, and the gateway loses its runs"
            raise LocalError(f"{self._path}: {error}", field="run record", fix=fix) from None
