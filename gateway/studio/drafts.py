"""Stores what a user has entered in the studio, so that it outlives the tab and the gateway."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any

import msgspec

from ...common.files import write_atomically
from ...common.records import reporting_damage
from ...protocol.errors import DamagedRecord, LocalError
from ..limits import DRAFT_MAX_BYTES, DRAFTS_MAX, DRAFTS_MAX_BYTES
from ..refusals import Refused

_NAME = re.compile(r"[a-z0-9._-]{1,64}")
_TIME_MAX_MS = 2**48  # JavaScript can still count up from it.


class Draft(msgspec.Struct, frozen=True, kw_only=True):
    """Any JSON value, and the Unix time of its last edit. A draft that was never edited has the time 0."""

    value: Any = None
    edited_at_ms: Annotated[int, msgspec.Meta(ge=0, le=_TIME_MAX_MS)]


@dataclass(frozen=True, slots=True)
class Drafts:
    """The drafts of one API key, one file each. Changes must not run concurrently."""

    folder: Path

    def read(self, name: str) -> Draft:
        try:
            return msgspec.json.decode(self._path(name).read_bytes(), type=Draft)
        except FileNotFoundError:
            return Draft(edited_at_ms=0)
        except (OSError, ValueError, RecursionError) as error:
            reason = error.strerror if isinstance(error, OSError) else error
            raise DamagedRecord(f"the draft {name}", str(reason), fix="the next edit replaces it") from None

    def write(self, name: str, draft: Draft) -> int:
        """Store `draft` unless a later edit is stored, and return the time of the edit that is kept.

        Requests can overtake one another, and a tab that was offline sends its edits late.
        """
        path = self._path(name)
        stored_at_ms = 0
        with reporting_damage():
            stored_at_ms = self.read(name).edited_at_ms
        if stored_at_ms > draft.edited_at_ms:
            return stored_at_ms
        data = msgspec.json.encode(draft)
        try:
            self._check_limits(path, len(data))
            self.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            write_atomically(path, data, mode=0o600)
        except OSError as error:
            raise _disk_error(error) from None
        return draft.edited_at_ms

    def remove(self, name: str) -> None:
        try:
            self._path(name).unlink(missing_ok=True)
        except OSError as error:
            raise _disk_error(error) from None

    def _check_limits(self, path: Path, size: int) -> None:
        if size > DRAFT_MAX_BYTES:
            raise Refused(413, f"has more than {DRAFT_MAX_BYTES} bytes", field="value", fix="make the draft smaller")
        other_sizes = [other.stat().st_size for other in self.folder.glob("draft-*.json") if other != path]
        fix = "delete drafts that you no longer need, such as old chats"
        if len(other_sizes) >= DRAFTS_MAX:
            raise Refused(413, f"already has {DRAFTS_MAX} drafts", field="api_key", fix=fix)
        if sum(other_sizes) + size > DRAFTS_MAX_BYTES:
            raise Refused(413, f"would have more than {DRAFTS_MAX_BYTES} bytes of drafts", field="api_key", fix=fix)

    def _path(self, name: str) -> Path:
        if not _NAME.fullmatch(name):
            fix = "use up to 64 lowercase letters, digits and . _ -"
            raise LocalError(f"{name[:64]!r} is not a valid draft name", field="name", fix=fix)
        return self.folder / f"draft-{name}.json"  # The prefix avoids the device names of Windows, such as "con".


def _disk_error(error: OSError) -> Refused:
    return Refused(
        503, f"cannot be changed: {error.strerror}", field="draft", fix="check the disk of the gateway's home"
    )
