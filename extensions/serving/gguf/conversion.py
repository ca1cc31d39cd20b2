"""Runs the converter in the sandbox, for models and adapters that buyers choose.

The process reads its job and its input files from descriptors, and can write no file. Its result goes to standard
output, and its report is the last line of standard error. This module needs no optional package.
"""

from __future__ import annotations

import os
import socket
from collections.abc import AsyncGenerator, Sequence
from contextlib import ExitStack, suppress
from fcntl import F_SETPIPE_SZ, fcntl
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Literal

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
from ....executor.sandbox.sandbox import Sandbox, SandboxChoice, choose_sandbox, worker_command
from ....protocol.causes import shortened
from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.messages.fields import Count, UInt53
from ....protocol.messages.hosting import LoraAdapter
from ....protocol.units import Precision
from .errors import NeedsGgufFile
from .location import K_QUANTS

SERVED_QUANTISATIONS = ("Q8_0", *K_QUANTS)  # from the most accurate to the smallest


class ConversionJob(msgspec.Struct, frozen=True):
    """One step of a conversion.

    "plan" writes only the model's GGUF header, "adapter" the GGUF adapter, and "model" the whole model. The input files
    are the shards, only for "model", and then the weights of `adapter` if there is one.
    """

    step: Literal["plan", "adapter", "model"]
    shards: tuple[tuple[bytes, int], ...]  # the header and the size of each safetensors file
    adapter: LoraAdapter | None = None
    label: str = ""  # the name inside a converted adapter
    quantisation: str = SERVED_QUANTISATIONS[0]
    nf4: Precision | None = None
    omits_bos: bool = False  # see `ChatSettings`
    nf4_experts: bool = False
    needs_template: bool = True  # False while an adapter that may bring a chat template is still being trained


class ChatSettings(msgspec.Struct, frozen=True):
    """What a model's process needs besides its files. An empty `template` stands for that of the GGUF file."""

    template: str = ""
    stop_tokens: tuple[Count, ...] = ()
    omits_bos: bool = False
    """The template writes no BOS token, so the file must not make llama.cpp add one as the tokenizer would."""


class ConversionReport(msgspec.Struct, frozen=True):
    """The outcome of a step. Only "plan" reports sizes, and "model" reports nothing but an error."""

    sizes: tuple[UInt53, ...] = ()  # of the file in each of SERVED_QUANTISATIONS
    chat: ChatSettings = ChatSettings()
    merges_adapter: bool = False  # a part of the adapter must be merged, so the converted model is private
    error: tuple[str, str, str] | None = None  # the message, field and fix of a LocalError
    needs_gguf_file: bool = False  # that error is a NeedsGgufFile


class Conversion:
    """One run of the converter on the configuration in `folder`. `report` is valid once `output` is exhausted."""

    def __init__(self, sandbox: SandboxChoice, folder: Path, job: ConversionJob, inputs: Sequence[Path] = ()) -> None:
        self._sandbox = sandbox
        self._folder = str(folder)
        self._job = job
        self._inputs = inputs
        self.report = ConversionReport()

    async def output(self, max_bytes: int) -> AsyncGenerator[bytes, None]:
        """Yield the result in pieces. Raises LocalError for bad input, and ExecutionFailed if the process fails."""
        sandbox = await trio.to_thread.run_sync(choose_sandbox, self._sandbox)
        with TemporaryFile() as errors:
            reader, writer = os.pipe()
            with suppress(OSError):  # A larger pipe is faster, but the user's quota may not allow it.
                fcntl(reader, F_SETPIPE_SZ, WORKER_READ_BYTES)
            async with trio.lowlevel.FdStream(reader) as stream:
                process = self._start(sandbox, writer, errors)
                try:
                    while piece := await _receive(stream):
                        max_bytes -= len(piece)
                        if max_bytes < 0:
                            raise ExecutionFailed("the converter wrote more than expected")
                        yield piece
                finally:
                    process.kill()
                    with trio.CancelScope(shield=True, deadline=trio.current_time() + WORKER_EXIT_TIMEOUT_S):
                        await process.ended()
            self.report = _read_report(errors)

    def _start(self, sandbox: Sandbox, output: int, errors: IO[bytes]) -> StartedProcess:
        with ExitStack() as stack:
            stack.callback(os.close, output)
            job_file = stack.enter_context(TemporaryFile())
            job_file.write(msgspec.msgpack.encode(self._job))
            job_file.flush()
            files = [job_file, *(stack.enter_context(path.open("rb")) for path in self._inputs)]
            node_socket, process_socket = map(stack.enter_context, socket.socketpair())
            socket.send_fds(node_socket, [b"f"], [file.fileno() for file in files])
            module = "cyxnode.extensions.serving.gguf.conversion_process"
            command, environment = worker_command(
                sandbox, [self._folder, sandbox], ENVIRONMENT, gpu=False, module=module, files=(self._folder,)
            )
            return StartedProcess(command, environment, (process_socket.fileno(), output, errors.fileno()))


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
