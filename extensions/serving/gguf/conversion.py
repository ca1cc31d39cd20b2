"""Runs the converter in the sandbox, for models and adapters that buyers choose.

The process reads its job and its input files from descriptors, and can write no file. Its result goes to standard
output, and its report is the last line of standard error. This module needs no optional package.
"""

from __future__ import annotations

import os
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager, suppress
from fcntl import F_SETPIPE_SZ, fcntl
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO

import msgspec
import trio

from ....executor.device.determinism import ENVIRONMENT
from ....executor.limits import (
    WORKER_EXIT_TIMEOUT_S,
    WORKER_FILE_BYTES_MAX,
    WORKER_HEARTBEAT_TIMEOUT_S,
    WORKER_READ_BYTES,
)
from ....executor.sandbox.process import StartedProcess
from ....executor.sandbox.sandbox import SandboxChoice, choose_sandbox, worker_command
from ....protocol.causes import shortened
from ....protocol.errors import ExecutionFailed, LocalError
from .conversion_job import ConversionJob, ConversionReport
from .errors import NeedsGgufFile


class Conversion:
    """One run of the converter, from `start_converter`. `report` is valid once `output` is exhausted."""

    def __init__(self, control: socket.socket, stream: trio.lowlevel.FdStream, errors: IO[bytes]) -> None:
        self._control = control
        self._stream = stream
        self._errors = errors
        self.report = ConversionReport()

    async def output(self, job: ConversionJob, inputs: Sequence[Path], max_bytes: int) -> AsyncGenerator[bytes, None]:
        """Run a job, and yield its result in pieces. Raises LocalError for bad input, or ExecutionFailed."""
        with ExitStack() as stack:
            job_file = stack.enter_context(TemporaryFile())
            job_file.write(msgspec.msgpack.encode(job))
            job_file.flush()
            files = [job_file, *(stack.enter_context(path.open("rb")) for path in inputs)]
            socket.send_fds(self._control, [b"f"], [file.fileno() for file in files])
        while piece := await _receive(self._stream):
            max_bytes -= len(piece)
            if max_bytes < 0:
                raise ExecutionFailed("the converter wrote more than expected")
            yield piece
        self.report = _read_report(self._errors)


@asynccontextmanager
async def start_converter(choice: SandboxChoice, folder: Path) -> AsyncIterator[Conversion]:
    """Start a converter for the configuration in `folder`. It loads its libraries while it waits for its job."""
    sandbox = await trio.to_thread.run_sync(choose_sandbox, choice)
    module = "cyxnode.extensions.serving.gguf.conversion_process"
    command, environment = worker_command(
        sandbox, [str(folder), sandbox], ENVIRONMENT, gpu=False, module=module, files=(str(folder),)
    )
    control, process_socket = socket.socketpair()
    with control, process_socket, TemporaryFile() as errors:
        reader, writer = os.pipe()
        with suppress(OSError):  # A larger pipe is faster, but the user's quota may not allow it.
            fcntl(reader, F_SETPIPE_SZ, WORKER_READ_BYTES)
        async with trio.lowlevel.FdStream(reader) as stream:
            try:
                process = StartedProcess(command, environment, (process_socket.fileno(), writer, errors.fileno()))
            finally:
                os.close(writer)
            try:
                yield Conversion(control, stream, errors)
            finally:
                process.kill()
                with trio.CancelScope(shield=True, deadline=trio.current_time() + WORKER_EXIT_TIMEOUT_S):
                    await process.ended()


async def _receive(stream: trio.lowlevel.FdStream) -> bytes:
    with trio.move_on_after(WORKER_HEARTBEAT_TIMEOUT_S):
        return await stream.receive_some(WORKER_READ_BYTES)
    raise ExecutionFailed(f"timeout: the converter wrote nothing for {WORKER_HEARTBEAT_TIMEOUT_S:.0f} s")


def _read_report(errors: IO[bytes]) -> ConversionReport:
    errors.seek(0)
    last_line = errors.read(WORKER_FILE_BYTES_MAX).decode(errors="replace").strip().rpartition("\n")[2]
    try:
        report = msgspec.json.decode(last_line, type=ConversionReport)
    except (msgspec.DecodeError, RecursionError):
        raise ExecutionFailed(f"the converter has crashed: {shortened(last_line, 200) or 'no message'}") from None
    if report.error is not None:
        message, field, fix = report.error
        error_type = NeedsGgufFile if report.needs_gguf_file else LocalError
        raise error_type(message, field=field, fix=fix)
    return report
