"""The journal: ordered records that are on disk before `put` returns.

Where plyvel is installed, a node's is a LevelDB with paranoid checks: a damaged record is an error, never a silent gap.
One process owns it at a time. All others are in `sqlite_journal`. `MemoryJournal` behaves alike and forgets everything;
the simulator uses it.
"""

from __future__ import annotations

import re
import sys
from bisect import bisect_left, insort
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path

from ..install import shell_line
from ..protocol.errors import LocalError
from .leveldb_files import DamagedLevelDb, read_records
from .store_format import FORMAT_KEY, Records, StoreFormat, records_unchanged

try:
    import plyvel
except ImportError:  # it has wheels for few platforms, and the others use SQLite
    plyvel = None

PROBE_BYTES = 256 * 1024  # more than LevelDB needs to open
_FIELD = "data dir"
_SIGNS_OF_DAMAGE = ("No such file", "Corruption", "missing", "Invalid argument")  # the last: a table is cut short


def _migrate_first_release(records: Records) -> Mapping[bytes, bytes | None]:
    from .legacy.journal_migration import migrate_first_release  # it loads Solana's libraries and the scheduler

    return migrate_first_release(records)


JOURNAL_FORMAT = StoreFormat("journal", (records_unchanged, _migrate_first_release, records_unchanged))
"""Version 2 holds envelopes of protocol version 2, and records with more fields. In version 3 the jobs of release 0.1.0
are archived, and paths inside the home are relative. From version 4 on, the folder may hold an SQLite database."""


class JournalInUse(LocalError):
    """Another process has the database open."""

    def __init__(self, path: Path, fix: str = "end that process, or use another identity with --name") -> None:
        super().__init__(f"{path} is in use by another process", field=_FIELD, fix=fix)


def open_database(path: Path, store_format: StoreFormat, copy: Path | None = None) -> plyvel.DB:
    """Open or create a LevelDB at `path`, or open its `copy`, and migrate it; LocalError when it is newer, in use,
    damaged, or cannot be written."""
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
        raise damaged_store(path, _text_of(error, files)) from error
    except (plyvel.IOError, OSError) as error:
        text = _text_of(error, files)
        if re.search(r"\block ", text):
            raise JournalInUse(path) from error
        if any(sign in text for sign in _SIGNS_OF_DAMAGE):
            raise damaged_store(path, text) from error
        raise unusable_store(path, text) from error


def read_without_plyvel(path: Path, store_format: StoreFormat, copy: Path | None = None) -> dict[bytes, bytes]:
    """Returns the migrated records of the LevelDB at `path`, or of its `copy`, and changes no file."""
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
    """Whether a folder holds a LevelDB, or the records of one."""
    return any(next(path.glob(pattern), None) for pattern in ("CURRENT", "[0-9]*.ldb", "[0-9]*.sst", "[0-9]*.log"))


def damaged_store(path: Path, cause: str) -> LocalError:
    fix = f"restore it from a backup, or start with an empty one: {_move_away(path, 'damaged')}"
    if path.name == "journal":
        fix += "; keys, funds and result files stay, but the history of jobs is lost"
    return LocalError(f"{path} is damaged: {cause}", field=_FIELD, fix=fix)


def unusable_store(path: Path, cause: str) -> LocalError:
    fix = "check its owner, its permissions and the free disk space"
    return LocalError(f"{path} cannot be opened: {cause}", field=_FIELD, fix=fix)


def _move_away(path: Path, suffix: str) -> str:
    return shell_line("move" if sys.platform == "win32" else "mv", str(path), f"{path}.{suffix}")


def _text_of(error: Exception, folder: Path) -> str:
    """plyvel's message, which is bytes, without the folder of the files that it names."""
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
        self._torn = False
        """A record was written in part."""

    def put(self, key: bytes, value: bytes) -> None:
        """Store a record, or forget it when it is empty; on disk when this returns. LocalError when it is refused."""
        self._put(key, value, sync=True)

    def note(self, key: bytes, value: bytes) -> None:
        """Store a record; it is with the operating system when this returns, and on disk with the next `put`."""
        self._put(key, value, sync=False)

    def _put(self, key: bytes, value: bytes, *, sync: bool) -> None:
        if self._torn:
            with self._write_errors():
                self._mend()
        self.write_batch({key: value}, sync=sync)

    def write_batch(self, changes: Mapping[bytes, bytes | None], *, sync: bool) -> None:
        """Apply all of the changes or none. An empty value or None deletes its key.

        Several threads may call this. Unlike `put`, it does not recover from a full disk: its caller must stop then.
        """
        with self._write_errors(), self._database.write_batch(transaction=True, sync=sync) as batch:
            for key, value in changes.items():
                if value:
                    batch.put(key, value)
                else:
                    batch.delete(key)

    @contextmanager
    def _write_errors(self) -> Iterator[None]:
        try:
            yield
        except (plyvel.IOError, OSError) as error:
            self._torn = True
            raise LocalError(
                f"{self._path}: {_text_of(error, self._files)}", field=_FIELD, fix="free some disk space"
            ) from error

    def _mend(self) -> None:
        """Begin a new log once there is room. LevelDB would write on behind the torn record, and lose all of that when
        it is opened the next time."""
        probe = self._path.with_name(f"{self._path.name}.probe")
        try:
            probe.write_bytes(bytes(PROBE_BYTES))
        finally:
            probe.unlink(missing_ok=True)
        self._database.close()
        self._database = open_database(self._path, self._format, self._files)
        self._torn = False

    def get(self, key: bytes) -> bytes | None:
        """The record of `key`, or None. LocalError when it is damaged."""
        try:
            value: bytes | None = self._database.get(key)
        except (plyvel.CorruptionError, plyvel.IOError) as error:
            raise damaged_store(self._path, _text_of(error, self._files)) from error
        return value

    def items(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Records under `prefix` in key order, as of the call. LocalError on the first damaged one."""
        try:
            with self._database.iterator(prefix=prefix, verify_checksums=True) as records:
                yield from (record for record in records if record[0] != FORMAT_KEY)
        except (plyvel.CorruptionError, plyvel.IOError) as error:
            raise damaged_store(self._path, _text_of(error, self._files)) from error

    def exclusive(self) -> AbstractContextManager[object]:
        """No other process has the directory open."""
        return nullcontext()

    def close(self) -> None:
        """Release the directory; harmless when repeated."""
        self._database.close()


class MemoryJournal:
    """A journal in memory."""

    def __init__(self) -> None:
        self._keys: list[bytes] = []
        self._values: dict[bytes, bytes] = {}

    def put(self, key: bytes, value: bytes) -> None:
        """Store a record, or forget it when it is empty."""
        if key not in self._values:
            insort(self._keys, key)
        self._values[key] = value
        if not value:
            del self._values[key], self._keys[bisect_left(self._keys, key)]

    def note(self, key: bytes, value: bytes) -> None:
        """The same."""
        self.put(key, value)

    def get(self, key: bytes) -> bytes | None:
        """The record of `key`, or None."""
        return self._values.get(key)

    def items(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Records under `prefix` in key order, as of the first step."""
        first = bisect_left(self._keys, prefix)
        for key in self._keys[first:]:
            if not key.startswith(prefix):
                return
            yield key, self._values[key]

    def exclusive(self) -> AbstractContextManager[object]:
        """No other process can see it."""
        return nullcontext()

    def close(self) -> None:
        """Nothing to release."""
