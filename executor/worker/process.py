"""The two kinds of processes at the other end of a WorkerPipe: how the node ends them, and learns how they ended.

A started one is the node's own child and leads a session of its own, so that Ctrl-C in a terminal reaches the node
alone, which then kills the whole family. A forked one is the child of a warm parent; its keeper answers for it.
"""

from __future__ import annotations

import os
import select
import signal
import socket
import struct
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol

import psutil
import trio

from ...protocol.errors import ExecutionFailed

_CREDENTIALS = struct.Struct("iII")  # struct ucred: pid, uid, gid


class WorkerProcess(Protocol):
    """What a WorkerPipe wants of a process."""

    @property
    def alive(self) -> bool: ...

    @property
    def pid(self) -> int | None:
        """Of the process from which all that compute descend; None before it has begun."""

    def kill(self) -> None:
        """For good, whatever it is doing. Idempotent."""

    async def ended(self) -> int:
        """Wait for the end. The exit code, negative for a signal."""

    def close(self) -> None:
        """Free what the node holds of it."""


class StartedProcess:
    """A command that the node runs; bubblewrap, where it is used."""

    def __init__(self, command: Sequence[str], environment: dict[str, str], files: tuple[int, int, int]) -> None:
        commands, reports, errors = files
        try:
            self._process = subprocess.Popen(
                command, stdin=commands, stdout=reports, stderr=errors, env=environment, start_new_session=True
            )
        except OSError as error:
            raise ExecutionFailed(f"the worker process cannot be started: {error}") from None

    @property
    def alive(self) -> bool:
        return self._process.poll() is None

    @property
    def pid(self) -> int | None:
        return self._process.pid

    def kill(self) -> None:
        """Kill bubblewrap and its family: early in its start the group holds all, later the child is on its own."""
        if not self.alive:
            return
        try:
            children = psutil.Process(self._process.pid).children(recursive=True)
        except psutil.NoSuchProcess:
            children = []
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        for child in children:
            with suppress(psutil.NoSuchProcess):
                child.kill()

    async def ended(self) -> int:
        # there is no event for a child's end in trio's public interface
        while (code := self._process.poll()) is None:  # noqa: ASYNC110
            await trio.sleep(0.002)
        return code

    def close(self) -> None:
        """Nothing is left of a child that has been waited for."""


class ForkedProcess:
    """A child of a warm parent, through the line to its keeper."""

    def __init__(self, line: socket.socket) -> None:
        """`line` has SO_PASSCRED set."""
        self._socket = line
        self._line = trio.socket.from_stdlib_socket(line)
        self._code: int | None = None
        self._pid: int | None = None

    @property
    def pid(self) -> int | None:
        """The keeper's. It comes with the keeper's first byte, translated into our namespace."""
        if self._pid is None:
            with suppress(OSError):
                for _, _, credentials in self._socket.recvmsg(1, socket.CMSG_SPACE(_CREDENTIALS.size))[1]:
                    self._pid = _CREDENTIALS.unpack(credentials)[0] or None
        return self._pid

    @property
    def alive(self) -> bool:
        # the keeper says nothing more, and keeps its end open, until the worker is gone
        return self._code is None and self.pid is not None and not select.select([self._line], [], [], 0)[0]

    def kill(self) -> None:
        """Hang up: the keeper kills."""
        with suppress(OSError):
            self._line.shutdown(socket.SHUT_WR)

    async def ended(self) -> int:
        if self._code is None:
            try:
                while (code := await self._line.recv(16)) == b"k":
                    pass
            except OSError:
                code = b""
            # a keeper that says nothing has failed itself, and said why on the worker's standard error
            self._code = int(code.removeprefix(b"k") or 1)
        return self._code

    def close(self) -> None:
        self._line.close()
