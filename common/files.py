"""The home folder, durable writes, and reads that keep no second copy in memory."""

from __future__ import annotations

import mmap
import os
import secrets
import shutil
import stat
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path
from typing import BinaryIO

READ_WHOLE_MAX_BYTES = 512 * 1024**2  # a larger file is memory-mapped
REPLACE_TRIES = 100
REPLACE_RETRY_S = 0.01


def default_home() -> Path:
    """Return the folder that CYXNODE_HOME names, or ~/.cyxnode."""
    configured_home = os.environ.get("CYXNODE_HOME")
    return Path(configured_home) if configured_home else Path.home() / ".cyxnode"


def make_home(home: Path) -> None:
    """Create a home that only its owner can enter, or make an existing one so. Raises OSError."""
    home.mkdir(mode=0o700, parents=True, exist_ok=True)
    protect_home(home)


def protect_home(home: Path) -> None:
    """Take other accounts' permissions from a home, if it exists and belongs to this account.

    A folder with the sticky bit, such as /tmp, is meant for everybody and stays so. Windows has no modes, and neither
    have its drives under WSL.
    """
    if sys.platform != "win32":
        with suppress(OSError):
            status = home.stat()
            is_shared = status.st_mode & stat.S_ISVTX or home.resolve() == Path("/")
            if status.st_mode & 0o077 and status.st_uid == os.getuid() and home.is_dir() and not is_shared:
                home.chmod(stat.S_IMODE(status.st_mode) & ~0o077)


def read_or_map(path: Path) -> bytes | memoryview:
    """Return a file's contents, as a read-only memory map if the file is large.

    The map stays valid if the file is deleted. Raises OSError.
    """
    if path.stat().st_size <= READ_WHOLE_MAX_BYTES:
        return path.read_bytes()
    with path.open("rb") as file:
        return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))


@contextmanager
def atomic_file(path: Path, *, mode: int = 0o666, replace: bool = True) -> Iterator[BinaryIO]:
    """Open a file for writing so that, even after a crash or a power cut, it is either unchanged or complete.

    Raises OSError. Without `replace`, an existing file raises FileExistsError.
    """
    temporary_path = path.with_name(f".{path.name[:100]}.{secrets.token_hex(4)}.tmp")
    try:
        with os.fdopen(os.open(temporary_path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
            yield file
            file.flush()
            os.fsync(file.fileno())
        if replace:
            replace_file(temporary_path, path)
        else:
            _create_from(temporary_path, path)
    finally:
        temporary_path.unlink(missing_ok=True)
    sync_folder(path.parent)


def write_atomically(path: Path, data: bytes | memoryview, *, mode: int = 0o666, replace: bool = True) -> None:
    """Write `data` through `atomic_file`."""
    with atomic_file(path, mode=mode, replace=replace) as file:
        file.write(data)


@contextmanager
def output_file(path: Path) -> Iterator[BinaryIO]:
    """Open a path that the user has named, through `atomic_file` unless it is a pipe or a device. Raises OSError.

    A symbolic link is followed, and a private file stays private.
    """
    if path.is_relative_to("/dev") or (path.exists() and not path.is_file()):
        with path.open("wb") as stream:
            yield stream
    else:
        mode = path.stat().st_mode & 0o777 if path.exists() else 0o666
        with atomic_file(Path(os.path.realpath(path)), mode=mode) as file:
            yield file


def write_output(path: Path, text: str) -> None:
    """Write `text` in UTF-8 through `output_file`."""
    with output_file(path) as file:
        file.write(text.encode())


def move_durably(source: Path, target: Path) -> None:
    """Flush a finished file or folder to disk, and then rename it over `target`. Raises OSError."""
    for path in (*source.rglob("*"), source) if source.is_dir() else (source,):
        if path.is_dir():
            sync_folder(path)
        else:
            sync_file(path)
    replace_file(source, target)
    sync_folder(target.parent)


def set_aside(path: Path, suffix: str) -> Path:
    """Add `suffix` to a file's name, and a number if that name is taken. Returns the new path. Raises OSError."""
    new_path = path.with_name(path.name + suffix)
    numbers = count(2)
    while os.path.lexists(new_path):
        new_path = path.with_name(f"{path.name}{suffix}-{next(numbers)}")
    replace_file(path, new_path)
    return new_path


def replace_file(source: Path, target: Path) -> None:
    """Rename `source` over `target`, without flushing either to disk.

    Windows refuses this while a reader or a virus scanner has either file open, so it is retried there.
    """
    for _ in range(REPLACE_TRIES if sys.platform == "win32" else 0):
        with suppress(PermissionError):
            source.replace(target)
            return
        time.sleep(REPLACE_RETRY_S)
    source.replace(target)


def link_or_copy(file: Path, link: Path) -> None:
    """Link to a file, or copy it if that fails. Windows allows symbolic links only to privileged users."""
    try:
        link.symlink_to(file)
    except OSError:
        try:
            link.hardlink_to(file)
        except OSError:
            with file.open("rb") as source, atomic_file(link) as copy:
                shutil.copyfileobj(source, copy)


def write_at(descriptor: int, data: bytes | memoryview, offset: int) -> int:
    """Write at an offset, like `os.pwrite`. On Windows, which lacks that call, this moves the file position."""
    if sys.platform == "win32":
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.write(descriptor, data)
    return os.pwrite(descriptor, data, offset)


def sync_file(path: Path) -> None:
    """Flush a file's contents to disk. Raises OSError."""
    with path.open("r+b") as file:  # Windows syncs only what may be written.
        os.fsync(file.fileno())


def sync_folder(folder: Path) -> None:
    """Flush a folder's entries to disk if possible. Windows and some file systems do not support this."""
    with suppress(OSError):
        directory = os.open(folder, os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)


def _create_from(temporary_path: Path, path: Path) -> None:
    try:
        os.link(temporary_path, path)
    except FileExistsError:
        raise
    except OSError:  # a file system without hard links: claim the name first
        path.touch(exist_ok=False)
        temporary_path.replace(path)
