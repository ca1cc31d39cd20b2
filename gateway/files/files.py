"""Files of one key: what it has uploaded, and results that were made for it."""

from __future__ import annotations

import json
import secrets
import shutil
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from threading import Lock
from typing import IO, Literal, get_args

import msgspec

from ...protocol.errors import LocalError
from ..limits import FILES_MAX_BYTES
from .record_store import RecordStore

_ADDING = Lock()  # each file is counted before the next one comes, whichever thread brings it
Purpose = Literal["batch", "fine-tune", "training", "batch_output", "fine-tune-results"]
UPLOADED = get_args(Purpose)[:3]


class File(msgspec.Struct, frozen=True, kw_only=True):
    """As OpenAI's clients know it."""

    id: str
    filename: str
    purpose: Purpose
    bytes: int
    created_at: int
    object: Literal["file"] = "file"
    status: Literal["processed"] = "processed"


@dataclass(frozen=True, slots=True)
class Files:
    """`folder` belongs to one key."""

    folder: Path

    @property
    def records(self) -> RecordStore[File]:
        """What they are; see `path` for what they hold."""
        return RecordStore(self.folder / "files", File, "file_id")

    def path(self, file: File) -> Path:
        """Where its content is."""
        return self.folder / "files" / f"{file.id}.data"

    def add(self, name: str, purpose: Purpose, content: IO[bytes]) -> File:
        """Copy `content` to the disk. Raises LocalError for an upload when the key has too much there; results are paid
        for, and kept in any case."""
        with _ADDING:
            return self._add(name, purpose, content)

    def check_room(self, size: int) -> None:
        """Raises LocalError when the key has no room for so many bytes more."""
        held = sum(file.bytes for file in self.records.all())
        if held + size > FILES_MAX_BYTES:
            message = f"has {size} bytes, and {held} are already stored"
            raise LocalError(message, field="file", fix=f"at most {FILES_MAX_BYTES} bytes in total: delete some files")

    def _add(self, name: str, purpose: Purpose, content: IO[bytes]) -> File:
        size = content.seek(0, 2)
        content.seek(0)
        if purpose in UPLOADED:
            self.check_room(size)
        file = File(
            id=f"file-{secrets.token_hex(12)}",
            filename=name[:255] or "file",
            purpose=purpose,
            bytes=size,
            created_at=int(time.time()),
        )
        try:
            self.path(file).parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            with self.path(file).open("wb") as target:
                shutil.copyfileobj(content, target)
            if purpose in UPLOADED:
                return self.records.add(file)
            self.records.put(file)
            return file
        except OSError as error:
            self.path(file).unlink(missing_ok=True)
            raise LocalError(f"{self.folder}: {error.strerror}", field="home", fix="free some disk space") from None
        except LocalError:
            self.path(file).unlink(missing_ok=True)
            raise

    def lines(self, file: File) -> Iterator[tuple[int, bytes]]:
        """Those of a text that are not empty, with their numbers, as UTF-8. Raises LocalError."""
        with self.path(file).open("rb") as source:
            encoding = json.detect_encoding(source.read(4))
        with self.path(file).open(encoding=encoding, errors="surrogateescape") as lines:
            try:
                for number, line in enumerate(lines, 1):
                    if text := line.removeprefix("\ufeff").strip():  # each of several joined files may have one
                        yield number, text.encode(errors="surrogateescape")
            except UnicodeError:
                raise LocalError(f"is damaged {encoding}", field=file.id, fix="save it as UTF-8") from None

    def remove(self, file: File) -> None:
        """Record and content."""
        (self.folder / "files" / f"{file.id}.json").unlink(missing_ok=True)
        self.path(file).unlink(missing_ok=True)
