"""Hashes the inputs of a run, and copies records that exist only in memory so that the run can be repeated."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Sized
from pathlib import Path

from ...common.files import write_atomically
from ...protocol.errors import CyxError
from ..limits import COPIED_RECORDS_MAX_BYTES
from .entries import DataSource
from .reader import RUNS_FOLDER


def current_hash(source: str) -> str:
    """Return the hash of a path, a stored dataset or a hub dataset. It is empty for a pipe. Raises CyxError."""
    from ...prepare.datasets.store import resolve_source  # These modules import NumPy.
    from ...prepare.readers.sources import source_hash

    return source_hash(resolve_source(source)) or ""


def hashed_source(source: str) -> DataSource:
    """Describe a source that a capture has read. If it cannot be read again, it gets no hash."""
    from ...prepare.readers.sources import source_name

    name = source_name(source) or source
    try:
        return DataSource(name, current_hash(name))
    except CyxError:
        return DataSource(name)


def copy_records(name: str, dataset: object, identity: Path) -> dict[str, str]:
    """Write the records of the setting `name` as JSON Lines, and return the paths by setting.

    A dataset's own validation split gets a second file. Files are named by their hash, so runs on the same data share
    them. Nothing is returned for a stream, or for records that are too large or not JSON.
    """
    from ...prepare.readers.chat_records import read_records
    from ...prepare.readers.record import plain_value

    if not isinstance(dataset, Sized):
        return {}
    texts: dict[str, bytearray] = {}
    paths = {}
    folder = identity.absolute() / RUNS_FOLDER / "data"
    try:
        for record in read_records(dataset):
            text = texts.setdefault("validation" if record.validation else name, bytearray())
            text += json.dumps(plain_value(record.value), ensure_ascii=False).encode() + b"\n"
            if sum(map(len, texts.values())) > COPIED_RECORDS_MAX_BYTES:
                return {}
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        for setting, text in texts.items():
            path = folder / f"{hashlib.sha256(text).hexdigest()}.jsonl"
            write_atomically(path, memoryview(text), mode=0o600)
            paths[setting] = str(path)
    except (CyxError, OSError, TypeError, ValueError):
        return {}
    return paths
