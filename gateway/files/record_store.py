"""Stores an API key's records as atomically written JSON files."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Generic, Protocol, TypeVar

import msgspec

from ...common.files import write_atomically
from ...common.records import read_json, reporting_damage
from ...protocol.errors import LocalError, file_errors
from ..limits import RECORDS_MAX
from ..refusals import Refused

_ID = re.compile(r"[a-z]+[-_][0-9a-f]{24}")


class StoredRecord(Protocol):
    """A record with a creation time and an id, which names its file."""

    @property
    def id(self) -> str: ...
    @property
    def created_at(self) -> int: ...


T = TypeVar("T", bound=StoredRecord)


@dataclass(frozen=True, slots=True)
class RecordStore(Generic[T]):
    """A folder of records of type `kind`. Errors name `id_field`, the API's parameter for a record's id."""

    folder: Path
    kind: type[T]
    id_field: str
    has_quota: bool = True

    def add(self, record: T) -> T:
        """Store a new record. Raises LocalError if the store is full."""
        if self.has_quota and self.count() >= RECORDS_MAX:
            raise LocalError(f"the limit of {RECORDS_MAX} is reached", field=self.id_field, fix="delete unused ones")
        self.put(record)
        return record

    def count(self) -> int:
        return sum(1 for _ in self.folder.glob("*.json"))

    def has(self, record_id: str) -> bool:
        """Return whether a record exists, even if it is damaged."""
        return bool(_ID.fullmatch(record_id)) and (self.folder / f"{record_id}.json").exists()

    def remove(self, record_id: str) -> None:
        (self.folder / f"{record_id}.json").unlink(missing_ok=True)

    def put(self, record: T, write: Callable[[Path, bytes], None] = write_atomically) -> None:
        """Store a record, replacing its previous version."""
        with file_errors(self.folder, field="home", fix="free some disk space"):
            self.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            write(self.folder / f"{record.id}.json", msgspec.json.encode(record))

    def get(self, record_id: str) -> T:
        """Return the record with this id. Raises Refused with status 404 if there is none, or DamagedRecord."""
        record = read_json(self.folder / f"{record_id}.json", self.kind) if _ID.fullmatch(record_id) else None
        if record is None:
            raise Refused(
                404, f"{record_id[:64]!r} does not exist", field=self.id_field, fix="list them to see the valid ids"
            )
        return record

    def get_for_removal(self, record_id: str) -> T | None:
        """Like `get`, but return None for a damaged record, since that can still be deleted."""
        with reporting_damage():
            return self.get(record_id)
        return None

    def existing(self, record_id: str) -> list[T]:
        """Return a list with the record of this id, which is empty if that is missing or damaged."""
        with reporting_damage():
            return [self.get(record_id)] if self.has(record_id) else []
        return []

    def all(self, id_pattern: str = "*") -> list[T]:
        """Return all readable records whose ids match a glob pattern, newest first. Damaged ones are logged."""
        records = []
        for path in self.folder.glob(f"{id_pattern}.json"):
            with reporting_damage():
                if (record := read_json(path, self.kind)) is not None:
                    records.append(record)
        return sorted(records, key=lambda record: (-record.created_at, record.id))
