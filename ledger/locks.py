"""Lock files between processes. The system releases a lock when its process ends, so none is ever stale.

They are `flock`s, which earlier releases take too. Windows has none, so SQLite's file locks are used there: unlike
`msvcrt.locking`, they have the shared mode that a probe needs.

The `filelock` package has a shared mode too (`ReadWriteLock`). But it uses SQLite, and acquires a file that our `flock`
holds, so on POSIX it would not exclude processes of earlier releases.
"""

from __future__ import annotations

import os
import sqlite3
import time
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from ..protocol.errors import LocalError

try:
    import fcntl
except ImportError:
    _HAS_FLOCK = False
else:
    _HAS_FLOCK = True

LOCK_TRIES = 5
LOCK_RETRY_S = 0.002


def _unusable(path: Path, cause: object) -> LocalError:
    fix = "check its owner, its permissions and the free disk space"
    return LocalError(f"{path}: {cause}", field="data dir", fix=fix)


class PosixFileLock:
    """An exclusive `flock` on a file."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._descriptor: int | None = None

    @property
    def held(self) -> bool:
        """Whether this object holds the lock."""
        return self._descriptor is not None

    def acquire(self) -> bool:
        """Take the lock if it is free. Never waits."""
        while self._descriptor is None:
            try:
                descriptor = os.open(self.path, os.O_RDWR | os.O_CREAT, 0o600)
            except OSError as error:
                raise _unusable(self.path, error.strerror) from error
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError as error:
                os.close(descriptor)
                if isinstance(error, BlockingIOError):
                    return False
                raise _unusable(self.path, error.strerror) from error
            if os.fstat(descriptor).st_nlink:
                self._descriptor = descriptor
            else:  # the previous holder has just removed the file
                os.close(descriptor)
        return True

    def release(self, *, remove: bool = False) -> None:
        """Release the lock if it is held. It is unlocked explicitly, since a forked child may share the descriptor."""
        descriptor = self._descriptor
        self._descriptor = None
        if descriptor is not None:
            if remove:
                self.path.unlink(missing_ok=True)
            fcntl.flock(descriptor, fcntl.LOCK_UN)
            os.close(descriptor)

    def held_by_another(self) -> bool:
        """Return whether another owner holds the lock. This probe can make a simultaneous `acquire` fail."""
        if self.held:
            return False
        try:
            with self.path.open("rb") as file:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                fcntl.flock(file, fcntl.LOCK_UN)
        except BlockingIOError:
            return True
        except FileNotFoundError:
            pass
        return False


class SqliteFileLock:
    """A lock with the interface of `PosixFileLock`, held as an exclusive transaction on an empty SQLite database."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._file = path.with_name(f"{path.name}.db")
        self._database: sqlite3.Connection | None = None

    @property
    def held(self) -> bool:
        return self._database is not None

    def acquire(self) -> bool:
        self._database = self._database or self._attempt("PRAGMA journal_mode = MEMORY; BEGIN EXCLUSIVE")
        return self.held

    def release(self, *, remove: bool = False) -> None:
        database = self._database
        self._database = None
        if database is not None:
            database.close()
            for path in (self.path, self._file) if remove else ():
                with suppress(OSError):  # Windows refuses if the next holder has opened it
                    path.unlink()

    def held_by_another(self) -> bool:
        if self.held or not self._file.exists():
            return False
        if (database := self._attempt("PRAGMA schema_version")) is not None:
            database.close()
        return database is None

    def _attempt(self, statements: str) -> sqlite3.Connection | None:
        """Run `statements` on a new connection and return it, or return None if another process holds the lock."""
        try:
            with ExitStack() as stack:
                database = sqlite3.connect(self._file, timeout=0, isolation_level=None, check_same_thread=False)
                stack.enter_context(closing(database)).executescript(statements)
                stack.pop_all()
                return database
        except sqlite3.Error as error:
            if error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_BUSY:
                return None
            raise _unusable(self._file, error) from error


if TYPE_CHECKING or _HAS_FLOCK:  # noqa: SIM108 - a type checker needs the statement
    FileLock = PosixFileLock
else:
    FileLock = SqliteFileLock


def acquire_past_probes(lock: FileLock, tries: int = LOCK_TRIES) -> bool:
    """Take the lock if it is free. This retries, since `held_by_another` in another process holds it for an instant."""
    for _ in range(tries):
        if lock.acquire():
            return True
        time.sleep(LOCK_RETRY_S)
    return False
