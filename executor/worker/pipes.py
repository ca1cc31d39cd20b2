"""The node's end of one worker process: exchange frames, bound its silence, and be sure that it is gone.

Should the node be killed, the worker sees its standard input end and exits.
"""

from __future__ import annotations

import math
import os
import signal
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from fcntl import F_SETPIPE_SZ, fcntl
from typing import Self

import trio

from ...protocol.causes import shortened
from ...protocol.errors import ExecutionFailed
from ..limits import WORKER_EXIT_MAX_S, WORKER_FILE_BYTES_MAX, WORKER_READ_BYTES, WORKER_STDERR_TAIL_BYTES
from .descriptors import memfd_create, seal_size
from .process import ForkedProcess, StartedProcess, WorkerProcess
from .wire import (
    HEADER,
    REPORTS,
    Alive,
    MemoryLease,
    WorkerFailure,
    decode_frame,
    encode_frame,
    frame_length,
    from_failure,
)

_FATAL = (signal.SIGKILL, signal.SIGABRT, signal.SIGSEGV, signal.SIGBUS)


class WorkerPipe:
    """A running worker, or the warm parent of workers. One task uses it at a time."""

    def __init__(self, begin: Callable[[int, int, int], WorkerProcess]) -> None:
        """`begin` makes the process, whose commands, reports and errors go through these three descriptors."""
        # a socket, because requests to a parent carry descriptors
        ours, commands = socket.socketpair()
        # and one way only: a worker must not be able to hand descriptors to the node
        ours.shutdown(socket.SHUT_RD)
        reader, reports = os.pipe()
        self._errors = memfd_create("worker-stderr", allow_sealing=True)
        try:
            # a worker may write large files, and this one is memory that counts for nobody
            os.ftruncate(self._errors, WORKER_FILE_BYTES_MAX)
            seal_size(self._errors)
            with suppress(OSError):
                # a state then takes one wake-up instead of many; unprivileged users may have no more room for pipes
                fcntl(reader, F_SETPIPE_SZ, WORKER_READ_BYTES)
            self._process = begin(commands.fileno(), reports, self._errors)
        except BaseException:
            ours.close()
            os.close(reader)
            os.close(self._errors)
            raise
        finally:
            commands.close()
            os.close(reports)
        self._input = trio.SocketStream(trio.socket.from_stdlib_socket(ours))
        self._output = trio.lowlevel.FdStream(reader)
        self._buffer = bytearray()
        self._closed = False
        self.lease = MemoryLease()
        self.serves_claim = False  # its work is done, and jurors may be waiting for it
        self.idle_since_s = math.inf
        """When its last command was done, in trio's time; infinite before the first one, and while there is one."""

    @classmethod
    def start(cls, command: Sequence[str], environment: dict[str, str]) -> Self:
        """A process of the node's own."""
        return cls(lambda *files: StartedProcess(command, environment, files))

    def fork(self) -> WorkerPipe:
        """A worker of this parent, which may have died meanwhile: wait for the worker's first frame."""
        return WorkerPipe(self._request)

    def _request(self, *files: int) -> ForkedProcess:
        ours, line = socket.socketpair()
        ours.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        with line:
            try:
                self.give([*files, line.fileno()])
            except ExecutionFailed:
                ours.close()
                raise
        return ForkedProcess(ours)

    def give(self, files: Sequence[int]) -> None:
        """Hand over descriptors: a worker takes those of its task, perhaps none, before its first command; a parent
        takes those of a new worker. Raises ExecutionFailed when it is gone."""
        try:
            with socket.socket(fileno=os.dup(self._input.socket.fileno())) as control:
                socket.send_fds(control, [b"f"], files)
        except OSError:
            raise ExecutionFailed("the worker process has exited") from None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    @property
    def alive(self) -> bool:
        """Whether the process still runs."""
        return not self._closed and self._process.alive

    @property
    def pid(self) -> int | None:
        """See `WorkerProcess`."""
        return self._process.pid if self.alive else None

    async def send(self, message: object) -> None:
        """Send a command. Raises ExecutionFailed when the worker is gone."""
        try:
            await self._input.send_all(encode_frame(message))
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise ExecutionFailed(await self._cause_of_death()) from None

    async def receive(self, *, silence_max_s: float) -> object:
        """The next report. Raises what the worker reports as its failure, or ExecutionFailed when it is gone."""
        with trio.move_on_after(silence_max_s):
            # thousands may have come at once, and whatever else the node does must not wait for them all
            await trio.lowlevel.checkpoint()
            message = decode_frame(await self._frame(), REPORTS)
            if isinstance(message, MemoryLease):
                self.lease, message = message, Alive()
            if isinstance(message, WorkerFailure):
                raise from_failure(message)
            return message
        raise ExecutionFailed(f"timeout: the worker process sent nothing for {silence_max_s:g} s")

    async def _frame(self) -> bytearray:
        await self._fill(HEADER.size)
        length = frame_length(bytes(self._buffer[: HEADER.size]))
        await self._fill(HEADER.size + length)
        payload = self._buffer[HEADER.size : HEADER.size + length]
        del self._buffer[: HEADER.size + length]
        return payload

    async def _fill(self, count: int) -> None:
        while len(self._buffer) < count:
            try:
                data = await self._output.receive_some(WORKER_READ_BYTES)
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                data = b""
            if not data:
                raise ExecutionFailed(await self._cause_of_death())
            self._buffer += data

    async def _cause_of_death(self) -> str:
        code = await self._reap()
        if code is None:
            return "the worker process closed its pipe"
        number = -code if code < 0 else code - 128
        if number in set(signal.Signals):
            # native libraries abort or crash where an allocation fails under the worker's limit
            hint = " (out of memory?)" if number in _FATAL else ""
            return f"the worker process was killed by {signal.Signals(number).name}{hint}"
        tail = os.pread(self._errors, WORKER_STDERR_TAIL_BYTES, max(0, self._size() - WORKER_STDERR_TAIL_BYTES))
        last = tail.rstrip(b"\0").decode(errors="replace").strip().rpartition("\n")[2]
        return f"the worker process exited with {code}: {shortened(last, 200) or 'no message'}"

    def _size(self) -> int:
        return os.lseek(self._errors, 0, os.SEEK_CUR)

    async def _reap(self) -> int | None:
        with trio.move_on_after(WORKER_EXIT_MAX_S):
            return await self._process.ended()
        return None

    def kill(self) -> None:
        """End the process; whoever still talks to it learns that."""
        self._process.kill()

    async def end(self) -> None:
        """Kill the process, and wait until its memory is free."""
        self.kill()
        await self._reap()

    async def close(self) -> None:
        """Kill the process, wait until it is gone, free everything. Idempotent, not interrupted by cancellation."""
        if self._closed:
            return
        self._closed = True
        self.kill()
        with trio.CancelScope(shield=True):
            await self._input.aclose()
            await self._output.aclose()
            await self._reap()
        self._process.close()
        os.close(self._errors)
