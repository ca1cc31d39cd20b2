"""A script job's log: the script's output and the node's own lines, in one file."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

import trio

from ....common.disk_space import ignoring_full_disk
from ....common.text import plain
from ....protocol.limits import scripts as script_limits


class JobLog:
    """Appends to a log, and wakes those who wait for more of it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._growth = trio.Event()

    @property
    def size(self) -> int:
        try:
            return self._path.stat().st_size
        except FileNotFoundError:
            return 0

    def read(self, offset: int, count: int) -> bytes:
        with suppress(FileNotFoundError), self._path.open("rb", buffering=0) as file:
            return os.pread(file.fileno(), count, offset)
        return b""

    def append(self, data: bytes) -> None:
        """Append bytes. They are lost if the disk is full, or if the job has been discarded."""
        with ignoring_full_disk(), suppress(FileNotFoundError), self._path.open("ab") as file:
            file.write(data)
        self._growth.set()
        self._growth = trio.Event()

    def note(self, line: str) -> None:
        """Append a line of the node's own. The script's output always leaves room for these."""
        size = self.size
        separator = "\n" if size and self.read(size - 1, 1) != b"\n" else ""
        data = f"{separator}cyxnode: {plain(line)}\n".encode()
        if size + len(data) <= 2 * script_limits.LOG_MAX_BYTES:
            self.append(data)

    async def wait_beyond(self, offset: int) -> None:
        await trio.lowlevel.checkpoint()
        while self.size <= offset:
            await self._growth.wait()
