"""Keeps captures in a folder of the home.

An entry is a file that is named after its key, and each blob is a file that is named after its CID, so entries share
their data. Files are written atomically and verified when they are read, and an entry that lacks a blob is a miss. Any
process may therefore delete any file at any time, and none needs a lock.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
from collections.abc import Mapping
from contextlib import suppress
from datetime import date
from pathlib import Path

import msgspec
import structlog

from ....common.files import make_home, read_or_map, write_atomically
from ....prepare.finetuning.adapter_files import SOURCE_KEY, TRAINED_KEY
from ....prepare.finetuning.settings import TEMPLATE_KEY
from ....prepare.readers.sources import source_hash
from ....protocol.envelope.cid import cid_of
from ....protocol.errors import LocalError
from .capture import Capture, CapturedFinetuning
from .limits import CACHE_FILE_MIN_BYTES, CACHE_FREE_DISK_MIN_BYTES, CACHE_MAX_BYTES, CACHED_CAPTURE_MAX_BYTES

log = structlog.get_logger()

CACHE_FOLDER = "captures"
_SUFFIX = ".cached"  # Other files are never deleted, since an identity may have the folder's name.
_TIME_OF_DAY = re.compile(r"%[-_]?[HIklMSTXRrcsfp]")


class _Entry(msgspec.Struct, frozen=True):
    capture: Capture
    folder_hashes: dict[str, str | None]  # of the folders from which the adapter's files will be copied
    day: date | None  # the only day on which it is valid, if the chat template writes the date


class CaptureStore:
    """The cache of one home. No method raises: a failure to read is a miss, and a failure to write is only logged."""

    def __init__(self, home: Path) -> None:
        self._home = home
        self._folder = home.absolute() / CACHE_FOLDER

    def get(self, key: str) -> CapturedFinetuning | None:
        try:
            checksum, _, content = self._path(key).read_bytes().partition(b"\n")
            if checksum != _checksum(key, content):
                return None
            entry = msgspec.json.decode(content, type=_Entry)
            if entry.day not in (None, date.today()) or entry.folder_hashes != _folder_hashes(entry.capture):
                return None
            blobs = {cid: read_or_map(self._path(cid)) for cid in entry.capture.order.blobs}
        except (OSError, LocalError, msgspec.MsgspecError):
            return None
        if any(cid_of(blob) != cid for cid, blob in blobs.items()):
            return None
        for name in (key, *blobs):
            with suppress(OSError):
                os.utime(self._path(name))
        return CapturedFinetuning(entry.capture, blobs)

    def put(self, captures: Mapping[str, Capture], blobs: Mapping[str, bytes | memoryview], day: date) -> None:
        """Store captures by key, with the blobs that they share. Their data was prepared on `day`."""
        try:
            files = dict(blobs)
            for key, capture in captures.items():
                template = _templates(capture)
                reads_clock = "strftime_now" in template
                if reads_clock and _TIME_OF_DAY.search(template):
                    return
                stored = msgspec.structs.replace(
                    capture, order=msgspec.structs.replace(capture.order, secret=bytes(32))
                )
                content = msgspec.json.encode(_Entry(stored, _folder_hashes(capture), day if reads_clock else None))
                files[key] = _checksum(key, content) + b"\n" + content
            self._write(files)
        except (OSError, LocalError, UnicodeError) as error:
            log.info("capture not cached", cause=str(error))

    def _path(self, name: str) -> Path:
        return self._folder / f"{name}{_SUFFIX}"

    def _write(self, files: Mapping[str, bytes | memoryview]) -> None:
        size = sum(max(len(content), CACHE_FILE_MIN_BYTES) for content in files.values())
        if size > CACHED_CAPTURE_MAX_BYTES:
            return
        make_home(self._home)
        make_home(self._folder)
        self._evict(CACHE_MAX_BYTES - size, files)
        if shutil.disk_usage(self._folder).free - size < CACHE_FREE_DISK_MIN_BYTES:
            return
        for name, content in files.items():
            write_atomically(self._path(name), content, mode=0o600)
        self._evict(CACHE_MAX_BYTES - size, files)  # Another process may have written meanwhile.

    def _evict(self, limit_bytes: int, kept_names: Mapping[str, object]) -> None:
        """Delete the least recently used of all other files, until the rest is within the limit."""
        files = []
        for path in self._folder.glob(f"*{_SUFFIX}*"):  # This includes what a killed writer has left.
            with suppress(FileNotFoundError):
                status = path.stat()
                if path.stem not in kept_names:
                    files.append((status.st_mtime_ns, max(status.st_size, CACHE_FILE_MIN_BYTES), path))
        for _, size, path in sorted(files, reverse=True):
            limit_bytes -= size
            if limit_bytes < 0:
                with suppress(OSError):  # Windows keeps a file that a process has mapped.
                    path.unlink()


def key_of(*parts: object) -> str:
    return hashlib.sha256(json.dumps(msgspec.to_builtins(parts), sort_keys=True).encode()).hexdigest()


def _checksum(key: str, content: bytes) -> bytes:
    return hashlib.sha256(key.encode() + content).hexdigest().encode()


def _folder_hashes(capture: Capture) -> dict[str, str | None]:
    return {capture.config[name]: source_hash(capture.config[name]) for name in (SOURCE_KEY, TRAINED_KEY)}


def _templates(capture: Capture) -> str:
    """Return the text of the tokenizer's chat templates. It may have further ones besides the default."""
    others = Path(capture.config[SOURCE_KEY]).rglob("*.jinja")
    return "".join([capture.config.get(TEMPLATE_KEY, ""), *(path.read_text("utf-8") for path in others)])
