"""The journal: ordered records that are on disk before `put` returns.

If plyvel is installed, a node's journal is a LevelDB, which one process owns at a time. Paranoid checks turn a damaged
record into an error instead of a silent gap. All other journals use `sqlite_journal`, except the simulator's, which is
a `MemoryJournal`.
"""

from __future__ import annotations

import errno
import os
import re
import sys
import threading
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path

from ..common.disk_space import is_disk_full, lacks_room
from ..common.installer import shell_line
from ..protocol.errors import DiskFull, LocalError
from .leveldb_files import DamagedLevelDb, read_records
from .store_format import FORMAT_KEY, Records, StoreFormat, records_unchanged

try:
    import plyvel
except ImportError:  # it has wheels for few platforms, and the others use SQLite
    plyvel = None

PROBE_BYTES = 256 * 1024  # more than LevelDB needs to open, besides a copy of its log
_FIELD = "data dir"
# LevelDB reports a truncated table as "Invalid argument".
_SIGNS_OF_DAMAGE = ("No such file", "Corruption", "missing", "Invalid argument")


def _migrate_first_release(records: Records) -> Mapping[bytes, bytes | None]:
    from .migrations.first_release_journal import migrate_first_release  # loads Solana's libraries and the scheduler

    return migrate_first_release(records)


def _fill_in_job_logs(records: Records) -> Mapping[bytes, bytes | None]:
    from .migrations.job_logs import fill_in_job_logs  # loads the scheduler

    return fill_in_job_logs(MemoryJournal(dict(records)))


JOURNAL_FORMAT = StoreFormat(
    "journal", (records_unchanged, _migrate_first_release, records_unchanged, _fill_in_job_logs)
)
"""Version 2 holds envelopes of protocol version 2, and records with more fields. In version 3 the jobs of release 0.1.0
are archived, and paths inside the home are relative. From version 4 on, the folder may hold an SQLite database. In
version 5, every job's flags, outcome and cancellation are stored as today."""


class JournalInUse(LocalError):
    """Another process has the database open."""

    def __init__(self, path: Path, fix: str = "end that process, or use another identity with --name") -> None:
        super().__init__(f"{path} is in use by another process", field=_FIELD, fix=fix)


def open_database(path: Path, store_format: StoreFormat, copy: Path | None = None) -> plyvel.DB:
    """Open or create the LevelDB at `path`, or open its `copy`, and migrate it.

    Raises LocalError if it has a newer format, is in use, is damaged, or is not writable.
    """
    files = copy or path
    store_format.check(path)
    if has_leveldb(files) and not (files / "CURRENT").exists():  # LevelDB would start anew, and delete the records
        raise damaged_store(path, "its file CURRENT is missing")
    try:
        files.mkdir(parents=True, exist_ok=True)
        database = plyvel.DB(str(files), create_if_missing=True, paranoid_checks=True)
        try:
            store_format.migrate(files, database)
        except BaseException:
            database.close()
            raise
        return database
    except plyvel.CorruptionError as error:
        raise damaged_store(path, _error_text(error, files)) from error
    except (plyvel.IOError, OSError) as error:
        text = _error_text(error, files)
        if re.search(r"\block ", text) and not is_disk_full(text):
            raise JournalInUse(path) from error
        if any(sign in text for sign in _SIGNS_OF_DAMAGE):
            raise damaged_store(path, text) from error
        raise unusable_store(path, text) from error


def read_without_plyvel(path: Path, store_format: StoreFormat, copy: Path | None = None) -> dict[bytes, bytes]:
    """Return the migrated records of the LevelDB at `path`, or of its `copy`, without changing any file."""
    store_format.check(path)
    try:
        records = read_records(copy or path)
    except DamagedLevelDb as error:
        raise damaged_store(path, str(error)) from error
    except OSError as error:
        raise unusable_store(path, str(error.strerror)) from error
    return store_format.migrate_records(path, records)


def has_plyvel() -> bool:
    return plyvel is not None


def has_leveldb(path: Path) -> bool:
    """Return whether a folder holds a LevelDB, or the records of one."""
    return any(next(path.glob(pattern), None) for pattern in ("CURRENT", "[0-9]*.ldb", "[0-9]*.sst", "[0-9]*.log"))


def damaged_store(path: Path, cause: str) -> LocalError:
    fix = f"restore it from a backup, or start with an empty one: {_rename_command(path, 'damaged')}"
    if path.name == "journal":
        fix += "; keys, funds and result files stay, but the history of jobs is lost"
    return LocalError(f"{path} is damaged: {cause}", field=_FIELD, fix=fix)


def unusable_store(path: Path, cause: str) -> LocalError:
    fix = "check its owner, its permissions and the free disk space"
    error_type = DiskFull if is_disk_full(cause) else LocalError
    return error_type(f"{path} cannot be opened: {cause}", field=_FIELD, fix=fix)


def _rename_command(path: Path, suffix: str) -> str:
    return shell_line("move" if sys.platform == "win32" else "mv", str(path), f"{path}.{suffix}")


def _error_text(error: Exception, folder: Path) -> str:
    """Decode plyvel's error message, and remove `folder` from the paths in it."""
    first = error.args[0] if error.args else None
    text = first.decode(errors="replace") if isinstance(first, bytes) else str(error)
    return text.replace(f"{folder}/", "")


class LevelJournal:
    """A journal in a LevelDB directory. If a `copy` of it is given, that is opened, and errors still name `path`."""

    def __init__(self, path: Path, copy: Path | None = None, *, store_format: StoreFormat = JOURNAL_FORMAT) -> None:
        self._path = path
        self._files = copy or path
        self._format = store_format
        self._database = open_database(path, store_format, copy)
        self._mutex = threading.Lock()
        self._torn = False
        """Whether a failed write may have left a partial record in the log."""
        self._stand_in: MemoryJournal | None = None
        """The records, for reading while the database cannot be reopened."""

    def put(self, key: bytes, value: bytes) -> None:
        """Store a record and sync it to disk. An empty value deletes it. Raises as `write_batch` does."""
        self.write_batch({key: value}, sync=True)

    def note(self, key: bytes, value: bytes) -> None:
        """Store a record without syncing. It survives a process crash, and is synced by the next `put`."""
        self.write_batch({key: value}, sync=False)

    def write_batch(self, changes: Mapping[bytes, bytes | None], *, sync: bool) -> None:
        """Apply all of the changes or none. An empty value or None deletes its key.

        Several threads may call this. Raises DiskFull while there is no room, and LocalError for any other failure.
        """
        with self._mutex:
            if not self._torn:
                # LevelDB repeats the error of a failed background compaction, even if there is room again by now.
                with suppress(DiskFull):
                    self._write(changes, sync=sync)
                    return
            self._reopen()
            self._write(changes, sync=sync)

    def _write(self, changes: Mapping[bytes, bytes | None], *, sync: bool) -> None:
        try:
            with self._database.write_batch(transaction=True, sync=sync) as batch:
                for key, value in changes.items():
                    if value:
                        batch.put(key, value)
                    else:
                        batch.delete(key)
        except (plyvel.IOError, OSError) as error:
            self._torn = True
            error_type = DiskFull if is_disk_full(error) else LocalError
            message = f"{self._path}: {_error_text(error, self._files)}"
            raise error_type(message, field=_FIELD, fix="free some disk space") from error

    def _reopen(self) -> None:
        """Reopen the database once there is disk space, which turns its log into a table and starts a new log.

        LevelDB would otherwise append after the torn record, and lose all of those writes when it is next opened.
        """
        needed_bytes = PROBE_BYTES
        for log_file in self._files.glob("*.log"):
            with suppress(FileNotFoundError):  # A compaction has just deleted it.
                needed_bytes += log_file.stat().st_size
        if lacks_room(self._files, needed_bytes):
            raise DiskFull(f"{self._path}: {os.strerror(errno.ENOSPC)}", field=_FIELD)
        self._database.close()
        try:
            self._database = open_database(self._path, self._format, self._files)
        except LocalError:  # Another program may have taken the space since the probe.
            self._stand_in = self._stand_in or MemoryJournal(read_without_plyvel(self._path, self._format, self._files))
            raise
        self._stand_in = None
        self._torn = False

    def get(self, key: bytes) -> bytes | None:
        """Return the record of `key`, or None. Raises LocalError if it is damaged."""
        try:
            with self._mutex:
                value: bytes | None = (self._stand_in or self._database).get(key)
        except (plyvel.CorruptionError, plyvel.IOError) as error:
            raise damaged_store(self._path, _error_text(error, self._files)) from error
        return value

    def items(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Return a snapshot of the records under `prefix` in key order. Raises LocalError if one is damaged.

        They are read in advance, because a write during the iteration may reopen the database.
        """
        with self._mutex:
            if self._stand_in is not None:
                return self._stand_in.items(prefix)
            try:
                with self._database.iterator(prefix=prefix, verify_checksums=True) as records:
                    return iter([record for record in records if record[0] != FORMAT_KEY])
            except (plyvel.CorruptionError, plyvel.IOError) as error:
                raise damaged_store(self._path, _error_text(error, self._files)) from error

    def exclusive(self) -> AbstractContextManager[object]:
        """Return a no-op lock, since no other process can have the database open."""
        return nullcontext()

    def close(self) -> None:
        """Close the database. Calling this again has no effect."""
        with self._mutex:
            self._torn = False  # A later write must not reopen it.
            self._database.close()


class MemoryJournal:
    """A journal in memory."""

    def __init__(self, records: Mapping[bytes, bytes] | None = None) -> None:
        self._values = {key: value for key, value in (records or {}).items() if value}
        self._keys = sorted(self._values)

    def put(self, key: bytes, value: bytes) -> None:
        """Store a record. An empty value deletes it."""
        if key not in self._values:
            insort(self._keys, key)
        self._values[key] = value
        if not value:
            del self._values[key], self._keys[bisect_left(self._keys, key)]

    def note(self, key: bytes, value: bytes) -> None:
        self.put(key, value)

    def get(self, key: bytes) -> bytes | None:
        return self._values.get(key)

    def items(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records under `prefix` in key order. The keys are fixed when iteration starts."""
        first = bisect_left(self._keys, prefix)
        end = bisect_right(self._keys, prefix, first, key=lambda key: key[: len(prefix)])
        for key in self._keys[first:end]:
            yield key, self._values[key]

    def exclusive(self) -> AbstractContextManager[object]:
        """Return a no-op lock, since no other process can access this journal."""
        return nullcontext()

    def close(self) -> None:
        """Do nothing, since there are no resources to release."""
