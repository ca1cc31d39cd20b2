"""Keeps a local folder in step with chosen files of a script, while it runs.

A file that has only grown is extended in place, because TensorBoard and `tail -f` keep it open. Any other is replaced
whole. No local file is deleted.

`job sync` follows the 500 matching files that were modified last, and sees those of `more-files.tar` only while the
script runs.
"""

from __future__ import annotations

import hashlib
import os
import shutil
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import BinaryIO

import trio

from ....client.requester.local_paths import local_places
from ....common.files import replace_file
from ....common.text import size_text
from ....protocol.errors import DiskFull, LocalError, file_errors
from ....protocol.limits import scripts as limits
from ....protocol.messages.scripts import ListedFile, Listing
from ....protocol.units import JobId, NodeId
from ....scheduler.wire.wire import Wire
from .download import DISK_FIX, check_inside, set_modified_time
from .output import ask_file_piece, ask_listing
from .selection import DOWNLOAD_MARKER

DEFAULT_PATTERNS = ("*tfevents*",)


def check_patterns(patterns: Sequence[str]) -> tuple[str, ...]:
    """Return the patterns, or the default ones. Raises LocalError."""
    if len(patterns) > limits.PATTERNS_MAX:
        raise LocalError(f"there are more than {limits.PATTERNS_MAX}", field="patterns", fix="name their folder")
    for pattern in patterns:
        if not pattern.strip("/") or not pattern.isprintable() or len(pattern) > limits.PATTERN_MAX_CHARS:
            fix = "give a name, a path or a glob, such as '*.csv'"
            raise LocalError(f"{pattern!r:.60} is not allowed", field="patterns", fix=fix)
    return tuple(patterns) or DEFAULT_PATTERNS


@dataclass(slots=True)
class FolderSync:
    """The copy of one job's files in `folder`, which must exist."""

    wire: Wire
    worker: NodeId
    job: JobId
    folder: Path
    patterns: tuple[str, ...]
    copied: dict[str, ListedFile] = field(default_factory=dict)  # the state of each file at its last copy

    async def update(self) -> Listing:
        """Copy what has changed since the last call, and return the worker's list. Raises CyxError."""
        listing = await ask_listing(self.wire, self.worker, self.job, self.patterns)
        files = [file for file in listing.files if file.path != DOWNLOAD_MARKER]
        with file_errors(self.folder, field="output", fix=DISK_FIX):
            places = local_places(self.folder, {*self.copied, *(file.path for file in files)}, is_refilled=True)
            for file in files:
                # A file can change and keep its size and time, so the last listing compares the digests again.
                is_due = self.copied.get(file.path) != file or (
                    listing.is_final and file.size <= limits.APPENDED_FILE_MAX_BYTES
                )
                if is_due and await self._copy(file, places[file.path]):
                    self.copied[file.path] = file
        return listing

    async def _copy(self, file: ListedFile, path: Path) -> bool:
        """Bring one file up to date. Returns False if the script has deleted or shortened it meanwhile."""
        check_inside(path, self.folder)
        local_bytes = _size(path)  # An empty copy counts too: a writer creates its file long before it flushes.
        if local_bytes is not None and local_bytes <= min(file.size, limits.APPENDED_FILE_MAX_BYTES):
            piece = await ask_file_piece(self.wire, self.worker, self.job, file.path, local_bytes, wants_digest=True)
            if piece.digest == await trio.to_thread.run_sync(_digest, path):
                with path.open("ab") as stream:
                    is_complete = await self._append(file, stream, piece.data)
                set_modified_time(path, file.modified_ns)
                return is_complete
        temporary_path = self.folder / f"{DOWNLOAD_MARKER}.{os.urandom(4).hex()}.tmp"
        try:
            with temporary_path.open("xb") as stream:
                if not await self._append(file, stream, None):
                    return False
            set_modified_time(temporary_path, file.modified_ns)
            path.parent.mkdir(parents=True, exist_ok=True)
            replace_file(temporary_path, path)
        finally:
            temporary_path.unlink(missing_ok=True)
        return True

    async def _append(self, file: ListedFile, stream: BinaryIO, data: bytes | None) -> bool:
        """Extend a file to its listed size, beginning with `data` if that has arrived already."""
        missing_bytes = file.size - stream.tell()
        if missing_bytes + limits.DISK_RESERVE_BYTES > (free_bytes := shutil.disk_usage(self.folder).free):
            message = (
                f"{file.path} needs {size_text(missing_bytes)} and a reserve, and {size_text(free_bytes)} are free"
            )
            raise DiskFull(message, field="output", fix=DISK_FIX)
        while missing_bytes:
            data = data or (await ask_file_piece(self.wire, self.worker, self.job, file.path, stream.tell())).data
            if not data:
                return False
            missing_bytes -= stream.write(data[:missing_bytes])
            stream.flush()
            data = None
        return True


def _size(path: Path) -> int | None:
    return path.stat().st_size if path.is_file() and not path.is_symlink() else None


def _digest(path: Path) -> bytes:
    with path.open("rb") as stream:
        return hashlib.file_digest(stream, "sha256").digest()
