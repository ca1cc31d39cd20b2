"""A script job's log: the script's output and the node's own lines, in one file, and their times in another."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from pathlib import Path

import trio

from ....common.disk_space import ignoring_full_disk
from ....common.text import plain
from ....protocol.limits import scripts as script_limits
from ....protocol.log_times import MARK


class JobLog:
    """Appends to a log, and wakes those who wait for more of it."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._times_path = path.with_name(f"{path.name}.times")
        self._marked_s = 0
        self._growth = trio.Event()

    @property
    def size(self) -> int:
        try:
            return self._path.stat().st_size
        except FileNotFoundError:
            return 0

    def read(self, offset: int, count: int) -> bytes:
        return _read_range(self._path, offset, count)

    def read_times(self, offset: int, count: int) -> bytes:
        return _read_range(self._times_path, offset, count)

    def append(self, data: bytes, written_at_s: int | None = None) -> None:
        """Append bytes, with their Unix time unless that is now. A full disk or a discarded job loses them."""
        if data:
            self._mark(int(time.time()) if written_at_s is None else written_at_s)
        with ignoring_full_disk(), suppress(FileNotFoundError), self._path.open("ab") as file:
            file.write(data)
        self._growth.set()
        self._growth = trio.Event()

    def _mark(self, unix_s: int) -> None:
        if unix_s != self._marked_s:
            with ignoring_full_disk(), suppress(FileNotFoundError), self._times_path.open("ab", buffering=0) as file:
                if file.tell() < script_limits.LOG_TIMES_MAX_BYTES:
                    file.write(MARK.pack(self.size, unix_s))
                self._marked_s = unix_s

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


def _read_range(path: Path, offset: int, count: int) -> bytes:
    with suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
        return os.pread(file.fileno(), count, offset)
    return b""
