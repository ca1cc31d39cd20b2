"""The node's connection to one worker process: exchanges frames, enforces timeouts, and kills the process.

If the node is killed, the worker sees end of file on its standard input and exits.
"""

from __future__ import annotations

import math
import os
import signal
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from fcntl import F_SETPIPE_SZ, fcntl
from typing import Any, Self

import structlog
import trio

from ...protocol.causes import cause_of, shortened
from ...protocol.errors import DeviceFailed, ExecutionFailed
from ..device.failures import UnexplainedFailure, reports_no_memory
from ..device.notices import MemoryNeed, Notice
from ..limits import (
    WORKER_EXIT_TIMEOUT_S,
    WORKER_FILE_BYTES_MAX,
    WORKER_HUNG_CHECK_S,
    WORKER_HUNG_S,
    WORKER_NOTICES_MAX,
    WORKER_READ_BYTES,
    WORKER_STDERR_TAIL_BYTES,
)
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

_CRASH_SIGNALS = (signal.SIGABRT, signal.SIGSEGV, signal.SIGBUS, signal.SIGILL, signal.SIGFPE, signal.SIGSYS)
_MEMORY_SIGNALS = (signal.SIGKILL, signal.SIGABRT, signal.SIGSEGV, signal.SIGBUS)
log = structlog.get_logger()


class WorkerPipe:
    """A connection to a worker or a fork server. One task at a time may send, and one may receive."""

    def __init__(self, spawn: Callable[[int, int, int], WorkerProcess]) -> None:
        """Create the process by calling `spawn` with its descriptors for commands, reports and errors."""
        # Commands use a socket, because requests carry file descriptors.
        node_socket, commands = socket.socketpair()
        # It is one-way, so that a worker cannot pass descriptors to the node.
        node_socket.shutdown(socket.SHUT_RD)
        reader, reports = os.pipe()
        self._errors = memfd_create("worker-stderr", allow_sealing=True)
        try:
            # Fix the size of this file, whose memory would not count against any of the worker's limits.
            os.ftruncate(self._errors, WORKER_FILE_BYTES_MAX)
            seal_size(self._errors)
            with suppress(OSError):
                # A larger pipe needs fewer wake-ups per state. This fails if the user's pipe quota is used up.
                fcntl(reader, F_SETPIPE_SZ, WORKER_READ_BYTES)
            self._process = spawn(commands.fileno(), reports, self._errors)
        except BaseException:
            node_socket.close()
            os.close(reader)
            os.close(self._errors)
            raise
        finally:
            commands.close()
            os.close(reports)
        self._input = trio.SocketStream(trio.socket.from_stdlib_socket(node_socket))
        self._output = trio.lowlevel.FdStream(reader)
        self._buffer = bytearray()
        self._closed = False
        self.lease = MemoryLease()
        self.needed_bytes = 0  # see `MemoryNeed`
        self._notices = set[Notice]()
        self.serves_claim = False  # its work is done, and jurors may be waiting for it
        self.shows_life: Callable[[], bool] | None = None  # If this is set, a silent process is checked for a hang.
        self.idle_since_s = math.inf
        """The trio time at which the last command finished. Infinite before the first command and during one."""

    @classmethod
    def start(cls, command: Sequence[str], environment: dict[str, str]) -> Self:
        """Start `command` as a child of the node."""
        return cls(lambda *files: StartedProcess(command, environment, files))

    def fork(self) -> WorkerPipe:
        """Request a worker from this fork server. Only the worker's first frame confirms that it has started."""
        return WorkerPipe(self._request)

    def _request(self, *files: int) -> ForkedProcess:
        node_socket, supervisor_socket = socket.socketpair()
        node_socket.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        with supervisor_socket:
            try:
                self.send_files([*files, supervisor_socket.fileno()])
            except ExecutionFailed:
                node_socket.close()
                raise
        return ForkedProcess(node_socket)

    def send_files(self, files: Sequence[int]) -> None:
        """Pass file descriptors to the process.

        A worker expects this call once before its first command, even with no files. A fork server expects the
        descriptors for a new worker. Raises ExecutionFailed if the process has exited.
        """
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
        """The pid at the root of the worker's process tree, or None if it is not running."""
        return self._process.pid if self.alive else None

    async def send(self, message: object) -> None:
        """Send a command. Raises ExecutionFailed when the worker is gone."""
        try:
            await self._input.send_all(encode_frame(message))
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise await self._exit_error() from None

    async def receive(self, *, silence_max_s: float, kinds: dict[str, Any] = REPORTS) -> object:
        """Return the next message. Raises the worker's reported error, or ExecutionFailed on exit or timeout."""
        with trio.move_on_after(silence_max_s):
            # Thousands of frames may be buffered, so let the node's other tasks run in between.
            await trio.lowlevel.checkpoint()
            message = decode_frame(await self._read_frame(), kinds, from_worker=True)
            if isinstance(message, MemoryLease):
                self.lease = message
            elif isinstance(message, MemoryNeed):
                self.needed_bytes = message.device_bytes
            elif isinstance(message, Notice):
                self._log(message)
            elif isinstance(message, WorkerFailure):
                raise from_failure(message)
            else:
                return message
            return Alive()
        raise UnexplainedFailure(f"timeout: the worker process sent nothing for {silence_max_s:g} s")

    def _log(self, notice: Notice) -> None:
        if notice not in self._notices and len(self._notices) < WORKER_NOTICES_MAX:
            self._notices.add(notice)
            write = log.warning if notice.is_warning else log.info
            write(notice.event, cause="".join(filter(str.isprintable, cause_of(notice.cause))))

    async def _read_frame(self) -> bytearray:
        await self._fill(HEADER.size)
        length = frame_length(bytes(self._buffer[: HEADER.size]))
        await self._fill(HEADER.size + length)
        payload = self._buffer[HEADER.size : HEADER.size + length]
        del self._buffer[: HEADER.size + length]
        return payload

    async def _fill(self, count: int) -> None:
        while len(self._buffer) < count:
            try:
                data = await self._receive_some()
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                data = b""
            if not data:
                raise await self._exit_error()
            self._buffer += data

    async def _receive_some(self) -> bytes:
        """Wait for output, unless the process has hung. Only checks count as time, since the machine may sleep."""
        idle_s = 0.0
        while idle_s < WORKER_HUNG_S:
            with trio.move_on_after(math.inf if self.shows_life is None else WORKER_HUNG_CHECK_S):
                return await self._output.receive_some(WORKER_READ_BYTES)
            idle_s = 0.0 if self.shows_life is None or self.shows_life() else idle_s + WORKER_HUNG_CHECK_S
        raise ExecutionFailed(f"the job's process has hung: it has used no CPU time for {idle_s:.0f} s")

    async def _exit_error(self) -> ExecutionFailed:
        """Return the error for a process that is gone. Unlike a kill, a crash casts doubt on its earlier results."""
        code = await self._reap()
        if code is None:
            return ExecutionFailed("the worker process closed its pipe")
        signal_number = -code if code < 0 else code - 128
        if signal_number in set(signal.Signals):
            # native libraries abort or crash where an allocation fails under the worker's limit
            hint = " (out of memory?)" if signal_number in _MEMORY_SIGNALS else ""
            error_type = DeviceFailed if signal_number in _CRASH_SIGNALS else ExecutionFailed
            return error_type(f"the worker process was killed by {signal.Signals(signal_number).name}{hint}")
        tail = os.pread(self._errors, WORKER_STDERR_TAIL_BYTES, max(0, self._stderr_size() - WORKER_STDERR_TAIL_BYTES))
        last_line = tail.rstrip(b"\0").decode(errors="replace").strip().rpartition("\n")[2]
        cause = shortened(last_line, 200) or "it left no error message, so it may have been killed from outside"
        message = f"the worker process exited with {code}: {cause}"
        error = UnexplainedFailure(message, is_out_of_memory=reports_no_memory(last_line))
        error.process_exit_code = code
        return error

    def _stderr_size(self) -> int:
        return os.lseek(self._errors, 0, os.SEEK_CUR)

    async def _reap(self) -> int | None:
        with trio.move_on_after(WORKER_EXIT_TIMEOUT_S):
            return await self._process.ended()
        return None

    def kill(self) -> None:
        """Kill the process. Pending and later calls raise ExecutionFailed."""
        self._process.kill()

    async def wait_for_exit(self) -> None:
        """Wait until a process that the node started has exited. Unlike the other methods, any task may call this."""
        if isinstance(self._process, StartedProcess):
            await self._process.ended()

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
