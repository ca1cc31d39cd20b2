"""Where a store puts its bytes: files in one folder, or the same in memory.

Names are made by the store from CIDs and numbers, never by a peer. What the system refuses is LocalError(field='disk').
"""

from __future__ import annotations

import mmap
import os
import shutil
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Protocol

import structlog
import trio

from ...common.files import replace_file, write_at
from ...protocol.errors import LocalError
from ...protocol.ports.machine import Blob, BlobFile

_log = structlog.get_logger()


class BlobStorage(Protocol):
    """Named byte arrays that can be written anywhere."""

    def lengths(self) -> dict[str, int]:
        """Everything that lies here."""

    def free_bytes(self) -> int: ...
    def read(self, name: str, start: int, count: int) -> bytes:
        """At most `count` bytes; fewer at the end, and where the disk fails."""

    def lend(self, name: str, count: int) -> Blob:
        """The first bytes for others to read."""

    def view(self, name: str, count: int) -> memoryview:
        """The first bytes for this process to read. They stay when the name is removed."""

    def write(self, name: str, start: int, data: bytes) -> None:
        """Make it when it is not there; a gap before `start` reads as zeros and takes no place."""

    async def sync(self, name: str) -> None:
        """Return when it would survive a power cut."""

    def rename(self, name: str, to: str) -> None: ...
    def remove(self, name: str) -> None: ...
    def adopt(self, name: str) -> int | None:
        """Take over an array that another program of the same identity holds. Returns its length, if one does."""


class FolderStorage:
    """Files in a folder of their own. `others` lists the folders of other programs of the same identity."""

    def __init__(self, path: Path, others: Callable[[], Iterable[Path]] = tuple) -> None:
        self._path = path
        self._others = others
        with _told():
            path.mkdir(parents=True, exist_ok=True)

    def __str__(self) -> str:
        return str(self._path)

    def lengths(self) -> dict[str, int]:
        """Files by name."""
        with _told(), os.scandir(self._path) as entries:
            return {entry.name: entry.stat().st_size for entry in entries if entry.is_file(follow_symlinks=False)}

    def free_bytes(self) -> int:
        """What the file system has left."""
        with _told():
            return shutil.disk_usage(self._path).free

    def read(self, name: str, start: int, count: int) -> bytes:
        """Opened for each chunk, so that nothing has to be closed."""
        try:
            with (self._path / name).open("rb", buffering=0) as file:
                file.seek(start)
                return file.read(count)
        except OSError as error:
            _log.error("blob_unreadable", name=name, cause=str(error))
            return b""

    def lend(self, name: str, count: int) -> BlobFile:
        """Not a byte of it is read."""
        return BlobFile(self._path / name, count)

    def view(self, name: str, count: int) -> memoryview:
        """Mapped: the system reads what is looked at, and forgets it when memory is short."""
        with _told(), (self._path / name).open("rb") as file:
            return memoryview(mmap.mmap(file.fileno(), count, access=mmap.ACCESS_READ) if count else b"")

    def write(self, name: str, start: int, data: bytes) -> None:
        """In place."""
        with _told():
            descriptor = os.open(self._path / name, os.O_WRONLY | os.O_CREAT | getattr(os, "O_BINARY", 0), 0o600)
            try:
                while data:
                    written = write_at(descriptor, data, start)
                    data = data[written:]
                    start = start + written
            finally:
                os.close(descriptor)

    async def sync(self, name: str) -> None:
        """In a thread: a slow disk may take seconds."""

        def flush() -> None:
            with _told(), (self._path / name).open("r+b") as file:  # Windows syncs only what may be written
                os.fsync(file.fileno())

        await trio.to_thread.run_sync(flush)

    def rename(self, name: str, to: str) -> None:
        """At once, as file systems do it."""
        with _told():
            replace_file(self._path / name, self._path / to)

    def remove(self, name: str) -> None:
        """Gone, also when it was before. Windows keeps a file that is still mapped; a later start finds it again."""
        with _told(), suppress(*([PermissionError] if sys.platform == "win32" else [])):
            (self._path / name).unlink(missing_ok=True)

    def adopt(self, name: str) -> int | None:
        """As a hard link, which takes no space and outlasts the other program's file."""
        for folder in self._others():
            with suppress(OSError):
                os.link(folder / name, self._path / name)
                return (self._path / name).stat().st_size
        return None


class MemoryStorage:
    """The same without a file system."""

    def __init__(self) -> None:
        self._arrays: dict[str, bytearray] = {}

    def __str__(self) -> str:
        return "memory"

    def lengths(self) -> dict[str, int]:
        """Arrays by name."""
        return {name: len(array) for name, array in self._arrays.items()}

    def free_bytes(self) -> int:
        """Bounded by the store's quota alone."""
        return 2**63

    def read(self, name: str, start: int, count: int) -> bytes:
        """A copy."""
        return bytes(memoryview(self._arrays[name])[start : start + count])

    def lend(self, name: str, count: int) -> bytes:
        """A copy."""
        return self.read(name, 0, count)

    def view(self, name: str, count: int) -> memoryview:
        """A copy."""
        return memoryview(self.read(name, 0, count))

    def write(self, name: str, start: int, data: bytes) -> None:
        """In place; a gap is filled."""
        array = self._arrays.setdefault(name, bytearray())
        array += bytes(max(0, start - len(array)))
        array[start : start + len(data)] = data

    async def sync(self, name: str) -> None:
        """There is nothing to wait for."""
        await trio.lowlevel.checkpoint()

    def rename(self, name: str, to: str) -> None:
        """At once."""
        self._arrays[to] = self._arrays.pop(name)

    def remove(self, name: str) -> None:
        """Gone, also when it was before."""
        self._arrays.pop(name, None)

    def adopt(self, name: str) -> int | None:
        """There is no other program."""
        return None


@contextmanager
def _told() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise LocalError(str(error), field="disk", fix="free some space or choose another data directory") from None
