"""What every process does that computes for a node: it answers commands in order, and ends with the node.

Standard input brings the files of a task, then frames, see `wire.py`; a second thread reads it all the time, so that
the process ends at once when the node closes the pipe or dies, even in the middle of a computation.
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
from ..device.failures import failures_named
from ..limits import ORDER_BLOBS_MAX, WORKER_ALIVE_INTERVAL_MS, WORKER_READ_BYTES
from ..program.interruption import INTERRUPTION
from .parent import REPORTS
from .wire import COMMANDS, HEADER, Alive, WorkerFailure, decode_frame, encode_frame, frame_length, to_failure

T = TypeVar("T")


class Service(ABC):
    """After a failure the node ends the process."""

    def __init__(self) -> None:
        self._commands: queue.Queue[bytes] = queue.Queue(maxsize=2)
        self._files: list[int] = []
        """Blobs of the task, until its order says which."""
        self._sent_at = 0.0

    @staticmethod
    def keep_output() -> None:
        """Stray prints must not end up between the frames."""
        os.dup2(1, REPORTS)
        os.dup2(2, 1)

    def listen(self) -> None:
        """Begin to read standard input, and to hear the node's signal."""
        INTERRUPTION.listen()
        threading.Thread(target=self._read_commands, daemon=True).start()

    def _read_commands(self) -> None:
        """Take the task's files, and queue payloads until the node goes away; then end the process, whatever it
        does."""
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
        """Do what is asked until the node is gone."""
        while True:
            self._do(self._next_command())

    def _next_command(self) -> Any:
        return decode_frame(self._commands.get(), COMMANDS)

    def _do(self, command: Any) -> None:
        """Do one command; every error becomes a Failure frame."""
        try:
            with failures_named():
                answer = self._answer(command)
            self._send(answer)
        except BrokenPipeError:
            raise
        except CyxError as error:
            self._send(to_failure(error))
        except Exception as error:
            traceback.print_exc()
            self._send(
                WorkerFailure(
                    "execution",
                    shortened(f"internal error in the worker process: {type(error).__name__}: {error}", 300),
                )
            )

    @abstractmethod
    def _answer(self, command: Any) -> object: ...

    def _drive(self, steps: Generator[object, None, T]) -> T:
        """Send what a generator yields; instead of None, a sign of life once in a while."""
        while True:
            try:
                event = next(steps)
            except StopIteration as stop:
                return cast(T, stop.value)
            if event is not None:
                self._send(event)
            else:
                self._live()
            self._look_up()

    @abstractmethod
    def _look_up(self) -> None:
        """Between two steps: whether something came that cannot wait."""

    def _live(self) -> None:
        """A sign of life, once in a while."""
        if time.monotonic() - self._sent_at > WORKER_ALIVE_INTERVAL_MS / 1000:
            self._send(Alive())

    def _send(self, message: object) -> None:
        data = memoryview(encode_frame(message))
        while data:
            data = data[os.write(REPORTS, data[:WORKER_READ_BYTES]) :]
        self._sent_at = time.monotonic()

    def _give_up(self, error: CyxError) -> NoReturn:
        self._send(to_failure(error))
        os._exit(1)
