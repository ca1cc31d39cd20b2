"""The command loop that all worker processes share.

Standard input carries a task's file descriptors, followed by frames (see `wire.py`). A separate thread reads it
continuously, so that the process exits as soon as the node closes the pipe or dies, even during a computation.
"""

from __future__ import annotations

import os
import queue
import socket
import threading
import time
import traceback
from abc import ABC, abstractmethod
from collections.abc import Generator
from typing import Any, NoReturn, TypeVar, cast

from ...protocol.causes import shortened
from ...protocol.errors import CyxError
from ..device.failures import reports_no_memory, translate_torch_errors
from ..limits import ORDER_BLOBS_MAX, WORKER_HEARTBEAT_INTERVAL_MS, WORKER_READ_BYTES
from ..program.interruption import INTERRUPTION
from .parent import REPORTS
from .wire import COMMANDS, HEADER, Alive, WorkerFailure, decode_frame, encode_frame, frame_length, to_failure

T = TypeVar("T")


class Service(ABC):
    """Answers a node's commands in order. The node kills the process after any failure."""

    def __init__(self) -> None:
        self._commands: queue.Queue[bytes] = queue.Queue(maxsize=2)
        self._files: list[int] = []
        """The descriptors of the task's blobs, which the load command identifies."""
        self._sent_at = 0.0

    @staticmethod
    def redirect_stdout() -> None:
        """Move the frame stream to its own descriptor, so that stray prints cannot corrupt it."""
        os.dup2(1, REPORTS)
        os.dup2(2, 1)

    def listen(self) -> None:
        """Start reading standard input and handling the node's interrupt signal."""
        INTERRUPTION.listen()
        threading.Thread(target=self._read_commands, daemon=True).start()

    def _read_commands(self) -> None:
        """Receive the task's files, queue commands until the node disconnects, and then exit the process."""
        try:
            control = socket.socket(fileno=os.dup(0))
            self._files += socket.recv_fds(control, 1, ORDER_BLOBS_MAX)[1]
            control.close()
            source = open(0, "rb", closefd=False)  # noqa: SIM115
            while header := source.read(HEADER.size):
                length = frame_length(header)
                payload = source.read(length)
                if len(payload) < length:
                    break
                self._commands.put(payload)
        finally:
            os._exit(0)

    def serve(self) -> NoReturn:
        """Run commands until the node disconnects."""
        while True:
            self._do(self._next_command())

    def _next_command(self) -> Any:
        return decode_frame(self._commands.get(), COMMANDS)

    def _do(self, command: Any) -> None:
        """Run one command and send its reply, or a `WorkerFailure` for any error."""
        try:
            with translate_torch_errors():
                answer = self._handle(command)
            self._send(answer)
        except BrokenPipeError:
            raise
        except CyxError as error:
            self._send(to_failure(error))
        except Exception as error:
            traceback.print_exc()
            self._send(
                WorkerFailure(
                    "unexplained",
                    shortened(f"internal error in the worker process: {type(error).__name__}: {error}", 300),
                    is_out_of_memory=reports_no_memory(repr(error)),
                )
            )

    @abstractmethod
    def _handle(self, command: Any) -> object: ...

    def _drive(self, steps: Generator[object, None, T]) -> T:
        """Run a generator, sending its events and treating None as a heartbeat. Return its result."""
        while True:
            try:
                event = next(steps)
            except StopIteration as stop:
                return cast(T, stop.value)
            if event is not None:
                self._send(event)
            else:
                self._heartbeat()
            self._poll_commands()

    @abstractmethod
    def _poll_commands(self) -> None:
        """Handle any urgent command, such as a stop request. This is called between steps."""

    def _heartbeat(self) -> None:
        """Send a heartbeat, unless a message was sent recently."""
        if time.monotonic() - self._sent_at > WORKER_HEARTBEAT_INTERVAL_MS / 1000:
            self._send(Alive())

    def _send(self, message: object) -> None:
        data = memoryview(encode_frame(message))
        while data:
            data = data[os.write(REPORTS, data[:WORKER_READ_BYTES]) :]
        self._sent_at = time.monotonic()

    def _exit_with_error(self, error: CyxError) -> NoReturn:
        self._send(to_failure(error))
        os._exit(1)
