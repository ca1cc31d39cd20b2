"""The home folder, atomic writes, and reads that keep no second copy in memory."""

from __future__ import annotations

import mmap
import os
import secrets
import shutil
import sys
import time
from contextlib import suppress
from pathlib import Path

READ_WHOLE_MAX_BYTES = 512 * 1024**2  # a larger file is memory-mapped
REPLACE_TRIES = 100
REPLACE_RETRY_S = 0.01


def default_home() -> Path:
    """CYXNODE_HOME, else ~/.cyxnode"""
    given = os.environ.get("CYXNODE_HOME")
    return Path(given) if given else Path.home() / ".cyxnode"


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
            replace_file(draft, path)
        else:
            _create_from(draft, path)
    finally:
        draft.unlink(missing_ok=True)
    sync_folder(path.parent)


def replace_file(source: Path, target: Path) -> None:
    """`source.replace(target)`. Windows refuses while a reader or a virus scanner has either open, so that waits."""
    for _ in range(REPLACE_TRIES if sys.platform == "win32" else 0):
        with suppress(PermissionError):
            source.replace(target)
            return
        time.sleep(REPLACE_RETRY_S)
    source.replace(target)


def link_or_copy(file: Path, link: Path) -> None:
    """Give a file a second name. Windows allows symbolic links only to privileged users."""
    try:
        link.symlink_to(file)
    except OSError:
        try:
            link.hardlink_to(file)
        except OSError:
            shutil.copyfile(file, link)


def write_at(descriptor: int, data: bytes | memoryview, offset: int) -> int:
    """`os.pwrite`. On Windows, which lacks it, this moves the file's position."""
    if sys.platform == "win32":
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, data)
    return os.pwrite(descriptor, data, offset)


def sync_folder(folder: Path) -> None:
    """Make new names in a folder durable, where that can be asked for: Windows and some file systems refuse."""
    with suppress(OSError):
        directory = os.open(folder, os.O_RDONLY)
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
