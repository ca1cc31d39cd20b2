"""Records of one kind that a key has, as JSON files: written whole or not at all, and listed page by page."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Generic, Protocol, TypeVar

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from ...common.files import replace_file
from ...protocol.bounded_dict import BoundedDict
from ...protocol.errors import LocalError
from ..dialects.reply import written
from ..limits import PAGE_MAX, RECORDS_MAX
from ..refusals import Refused

_ID = re.compile(r"[a-z]+[-_][0-9a-f]{24}")
_CURSORS = BoundedDict[str, int](4_096)
"""When the last record of each recent page was created. A client may delete it before it asks for the next page."""


class StoredRecord(Protocol):
    """`id` is the name of its file."""

    @property
    def id(self) -> str: ...
    @property
    def created_at(self) -> int: ...


T = TypeVar("T", bound=StoredRecord)


@dataclass(frozen=True, slots=True)
class RecordStore(Generic[T]):
    """`noun` is what a caller calls one of `kind`."""

    folder: Path
    kind: type[T]
    noun: str

    def add(self, record: T) -> T:
        """One more. Raises LocalError when there are too many."""
        if sum(1 for _ in self.folder.glob("*.json")) >= RECORDS_MAX:
            raise LocalError(f"the limit of {RECORDS_MAX} is reached", field=self.noun, fix="delete unused ones")
        self.put(record)
        return record

    def put(self, record: T) -> None:
        """In the place of its last state."""
        try:
            self.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            begun = self.folder / f"{record.id}.begun"
            begun.write_bytes(msgspec.json.encode(record))
            replace_file(begun, self.folder / f"{record.id}.json")
        except OSError as error:
            raise LocalError(f"{self.folder}: {error.strerror}", field="home", fix="free some disk space") from None

    def get(self, name: str) -> T:
        """Refused with 404 when there is none of this id."""
        found = self._read(self.folder / f"{name}.json") if _ID.fullmatch(name) else None
        if found is None:
            raise Refused(404, f"{name[:64]!r} does not exist", field=self.noun, fix="list them to see the valid ids")
        return found

    def all(self) -> list[T]:
        """The newest first."""
        found: Iterator[T | None] = map(self._read, self.folder.glob("*.json"))
        return sorted((one for one in found if one is not None), key=lambda one: (-one.created_at, one.id))

    def _read(self, path: Path) -> T | None:
        try:
            return msgspec.json.decode(path.read_bytes(), type=self.kind)
        except (OSError, msgspec.MsgspecError):
            return None


def paged(records: Sequence[StoredRecord], request: Request, *, shown: int = 20) -> Response:
    """Up to `limit` records after `after`, in the order of `RecordStore.all` unless `order` reverses it."""
    after = request.query_params.get("after", "")
    limit = request.query_params.get("limit", str(shown))
    if not limit.isdecimal() or not 1 <= int(limit[:9]) <= PAGE_MAX:
        raise LocalError(f"is {limit[:32]!r}", field="limit", fix=f"from 1 to {PAGE_MAX}")
    if (order := request.query_params.get("order", "desc")) not in ("asc", "desc"):
        raise LocalError(f"is {order[:32]!r}", field="order", fix="asc or desc")
    rest = records if order == "desc" else records[::-1]
    if after in (names := [one.id for one in rest]):
        rest = rest[names.index(after) + 1 :]
    elif after in _CURSORS:
        rest = [one for one in rest if ((-one.created_at, one.id) > (-_CURSORS[after], after)) == (order == "desc")]
    elif after:
        raise LocalError(f"{after[:64]!r} does not exist", field="after", fix="use the last id of the previous page")
    if page := rest[: int(limit)]:
        _CURSORS[page[-1].id] = page[-1].created_at
    ends = {"first_id": page[0].id, "last_id": page[-1].id} if page else {"first_id": None, "last_id": None}
    return written({"object": "list", "data": page, "has_more": len(rest) > len(page), **ends})
