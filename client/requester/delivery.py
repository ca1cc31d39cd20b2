"""Writes the files of a result without destroying what the user has put in their place."""

from __future__ import annotations

import os
from hashlib import sha256
from pathlib import Path

from ...common.files import read_or_map, set_aside, write_atomically
from ...common.screen import print_notes

PREVIOUS_SUFFIX = ".previous"
_COMPARED_BYTES = 1024**2


def deliver(path: Path, data: bytes | memoryview) -> None:
    """Make `path` hold `data`. A file with other content is kept under another name. Raises OSError."""
    if not has_content(path, data):
        keep_previous(path)
        path.parent.mkdir(parents=True, exist_ok=True)
        write_atomically(path, data)


def deliver_newer(path: Path, data: bytes | memoryview, identity: Path) -> None:
    """Like `deliver`, but replace the file if it is as the last call left it, so that checkpoints do not pile up."""
    digest_path = identity / "output-digests" / sha256(os.fsencode(os.path.realpath(path))).hexdigest()
    is_unedited = path.is_file() and has_content(digest_path, sha256(read_or_map(path)).digest())
    if is_unedited:
        write_atomically(path, data)
    else:
        deliver(path, data)
    digest_path.parent.mkdir(exist_ok=True)
    write_atomically(digest_path, sha256(data).digest())


def keep_previous(path: Path) -> None:
    """Rename the file at `path`, if there is one, and tell the user. Raises OSError."""
    if path.is_file():
        new_path = set_aside(path, PREVIOUS_SUFFIX)
        print_notes([f"{path} differed from the job's result, and is kept as {new_path.name}"])


def has_content(path: Path, data: bytes | memoryview) -> bool:
    """Return whether `path` is a file that holds `data`, without loading all of it. Raises OSError."""
    if not path.is_file() or path.stat().st_size != len(data):
        return False
    with path.open("rb") as file:
        offsets = range(0, len(data), _COMPARED_BYTES)
        return all(file.read(_COMPARED_BYTES) == bytes(data[offset : offset + _COMPARED_BYTES]) for offset in offsets)
