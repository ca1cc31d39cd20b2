"""Format versions of stored directories, and the migration of their databases (docs/guides/upgrading.md).

A directory states its version in a `FORMAT` file. The file is read before anything else is opened, because LevelDB
rewrites its files on opening and a newer store must stay untouched. A directory without the file has version 1.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from ..common.disk_space import is_disk_full
from ..common.files import write_atomically
from ..protocol.errors import DamagedRecord, DiskFull, LocalError
from ..protocol.stored import refuse_newer

if TYPE_CHECKING:
    import plyvel

FORMAT_FILE = "FORMAT"
FORMAT_KEY = b"format"  # in a LevelDB: the version that its records have reached
Records = Iterable[tuple[bytes, bytes]]
Migration = Callable[[Records], Mapping[bytes, bytes | None]]
"""Reads a store of one version and returns the changes that lead to the next; None deletes a key."""


def records_unchanged(records: Records) -> Mapping[bytes, bytes | None]:
    """Migrate nothing. This is for a version that only adds records which older releases cannot read."""
    return {}


@dataclass(frozen=True, slots=True)
class StoreFormat:
    """One kind of store. `migrations[0]` leads from version 1 to 2, and so on."""

    name: str
    migrations: tuple[Migration, ...] = ()

    @property
    def version(self) -> int:
        return 1 + len(self.migrations)

    def check(self, folder: Path) -> int | None:
        """Return the version in a folder's FORMAT file, or None. Raises LocalError if it is too new or unreadable."""
        try:
            text = (folder / FORMAT_FILE).read_bytes()
        except (FileNotFoundError, NotADirectoryError):
            return None
        except OSError as error:
            raise DamagedRecord(
                str(folder / FORMAT_FILE), error.strerror, fix="check its owner and permissions"
            ) from None
        return self.parse_version(folder, text)

    def mark(self, folder: Path) -> None:
        """Write today's version into a directory, atomically and durably, unless it is there already."""
        if self.check(folder) == self.version:
            return
        try:
            write_atomically(folder / FORMAT_FILE, b"%d\n" % self.version)
        except OSError as error:
            fix = "check its owner, its permissions and the free disk space"
            error_type = DiskFull if is_disk_full(error) else LocalError
            raise error_type(f"{folder} cannot be written: {error.strerror}", field="data dir", fix=fix) from None

    def migrate(self, folder: Path, database: plyvel.DB) -> None:
        """Bring an open LevelDB to today's version.

        The FORMAT file comes first, so that no older release opens a store that is half migrated. Each step is then
        one atomic batch together with the version it reaches: after a crash the records are wholly old or wholly new.
        """
        stored_version = self.parse_version(folder, database.get(FORMAT_KEY, b"1"))
        self.mark(folder)
        for next_version, migration in enumerate(self.migrations[stored_version - 1 :], stored_version + 1):
            changes = migration(database)
            with database.write_batch(transaction=True, sync=True) as batch:
                for key, value in changes.items():
                    if value is None:
                        batch.delete(key)
                    else:
                        batch.put(key, value)
                batch.put(FORMAT_KEY, b"%d" % next_version)

    def migrate_records(self, folder: Path, records: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
        """Return the records of a LevelDB in today's version, without the record that states the version."""
        version = self.parse_version(folder, records.get(FORMAT_KEY, b"1"))
        for migration in self.migrations[version - 1 :]:
            merged = {**records, **migration(records.items())}
            records = {key: value for key, value in sorted(merged.items()) if value is not None}
        return {key: value for key, value in records.items() if key != FORMAT_KEY}

    def parse_version(self, folder: Path, text: bytes) -> int:
        """Return a stored version number. Raises LocalError if it is too new or unreadable."""
        digits = text.strip()
        if not (digits.isdigit() and len(digits) < 10 and int(digits)):
            raise DamagedRecord(f"the format version of the {self.name} {folder}", repr(text[:32]))
        refuse_newer(f"the {self.name} {folder}", int(digits), self.version, field="data dir")
        return int(digits)
