"""Files that are written whole or not at all, and read without a second copy of them in memory."""

from __future__ import annotations

import mmap
import os
import secrets
from contextlib import suppress
from pathlib import Path

from .limits import READ_WHOLE_MAX_BYTES


def read_or_map(path: Path) -> bytes | memoryview:
    """The file's bytes; of a large file a read-only memory map, which stays valid if it is deleted. Raises OSError."""
    if path.stat().st_size <= READ_WHOLE_MAX_BYTES:
        return path.read_bytes()
    with path.open("rb") as file:
        return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))


def write_atomically(path: Path, data: bytes | memoryview, *, mode: int = 0o666, replace: bool = True) -> None:
    """After a crash or a power cut `path` is what it was, or holds all of `data`. Raises OSError; without `replace`,
    FileExistsError when it exists."""
    draft = path.with_name(f".{path.name[:100]}.{secrets.token_hex(4)}.tmp")
    try:
        with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())
        if replace:
            draft.replace(path)
        else:
            _create_from(draft, path)
    finally:
        draft.unlink(missing_ok=True)
    with suppress(OSError):  # some file systems cannot sync a directory
        directory = os.open(path.parent, os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)


def _create_from(draft: Path, path: Path) -> None:
    try:
        os.link(draft, path)
    except FileExistsError:
        raise
    except OSError:  # a file system without hard links: claim the name first
        path.touch(exist_ok=False)
        draft.replace(path)
