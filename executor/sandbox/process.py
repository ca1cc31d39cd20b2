"""Handles for killing and waiting on the two kinds of worker process.

A started process is the node's own child. It leads its own session, so that Ctrl-C reaches only the node, which then
kills the whole process tree. A forked process descends from the fork server, and is controlled through its supervisor
(see `parent.py`).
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
    """The process operations that a `WorkerPipe` needs."""

    @property
    def alive(self) -> bool: ...

    @property
    def pid(self) -> int | None:
        """The pid at the root of the worker's process tree, or None before it has started."""

    def kill(self) -> None:
        """Kill the process unconditionally. This is idempotent."""

    async def ended(self) -> int:
        """Wait for the process to exit and return its exit code, which is negative for a signal."""

    def close(self) -> None:
        """Release the node's resources for this process."""


class StartedProcess:
    """A direct child of the node: bubblewrap if that is in use, or else the worker itself."""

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
        """Kill the process group and all descendants, since bubblewrap's child leaves the group during startup."""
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
        """Do nothing, since a reaped child holds no resources."""


class ForkedProcess:
    """A worker of the fork server, controlled through a socket to its supervisor."""

    def __init__(self, supervisor_socket: socket.socket) -> None:
        """Take ownership of `supervisor_socket`, which must have SO_PASSCRED set."""
        self._socket = supervisor_socket
        self._trio_socket = trio.socket.from_stdlib_socket(supervisor_socket)
        self._exit_code: int | None = None
        self._pid: int | None = None

    @property
    def pid(self) -> int | None:
        """The supervisor's pid in our namespace, which the kernel attaches to the supervisor's first byte."""
        if self._pid is None:
            with suppress(OSError):
                for _, _, credentials in self._socket.recvmsg(1, socket.CMSG_SPACE(_CREDENTIALS.size))[1]:
                    self._pid = _CREDENTIALS.unpack(credentials)[0] or None
        return self._pid

    @property
    def alive(self) -> bool:
        # The supervisor neither writes nor closes its socket until the worker has exited.
        return self._exit_code is None and self.pid is not None and not select.select([self._trio_socket], [], [], 0)[0]

    def kill(self) -> None:
        """Shut down the socket, which makes the supervisor kill the worker."""
        with suppress(OSError):
            self._trio_socket.shutdown(socket.SHUT_WR)

    async def ended(self) -> int:
        if self._exit_code is None:
            try:
                while (code := await self._trio_socket.recv(16)) == b"k":
                    pass
            except OSError:
                code = b""
            # No exit code means that the supervisor itself failed. Its error is on the worker's stderr.
            self._exit_code = int(code.removeprefix(b"k") or 1)
        return self._exit_code

    def close(self) -> None:
        self._trio_socket.close()
