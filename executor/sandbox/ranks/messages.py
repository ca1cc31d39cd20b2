"""The control messages between rank 0 and the other ranks.

Tensors go through `collectives.py` instead, and this module does not import torch. An idle rank waits on its control
socket, because waiting in a collective would keep its GPU busy.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypeVar

from ....protocol.errors import DeviceFailed
from ..wire import HEADER, Alive, LoadOrder, Ready, WorkerFailure, decode_frame, encode_frame, frame_length

T = TypeVar("T")
GPU_REFUSED_EXIT_CODE = 77  # EX_NOPERM


@dataclass(frozen=True, slots=True)
class RunStep:
    """Tells a rank to receive the weights, compute its batches of `step`, and add them to the sum."""

    step: int
    interruptible: bool  # see `program/interruption.py`


@dataclass(frozen=True, slots=True)
class StepLaunched:
    """Reports that a rank has launched its batches. After a fault or an interruption, the rank contributes zeros."""

    fault: str = ""
    interrupted: bool = False


@dataclass(frozen=True, slots=True)
class RunValidation:
    """Tells a rank to receive the weights and evaluate its share of the validation set, until the next command."""

    number: int


@dataclass(frozen=True, slots=True)
class ValidationDone:
    """A rank's `validation_sums`, or None if the evaluation failed or was cancelled."""

    number: int
    sums: list[float] | None


COMMANDS = {kind.__name__: kind for kind in (LoadOrder, RunStep, RunValidation)}
_REPLIES = {kind.__name__: kind for kind in (Ready, Alive, WorkerFailure, StepLaunched, ValidationDone)}


class RankLink:
    """Rank 0's end of the socket pair to another rank. Raises DeviceFailed when that rank has failed or is gone."""

    def __init__(self, rank: int, pid: int, control: socket.socket) -> None:
        self.rank = rank
        self.pid = pid
        self._control = control
        self._replies = control.makefile("rb")

    def send_files(self, files: Sequence[int]) -> None:
        """Hand over the order's files, before the first command."""
        socket.send_fds(self._control, [b"f"], files)

    def send(self, command: object) -> None:
        """Send a command without waiting for a reply."""
        try:
            self._control.sendall(encode_frame(command))
        except OSError:
            raise DeviceFailed(f"rank {self.rank} is gone") from None

    def receive(self, kind: type[T]) -> T:
        """Return the next reply of type `kind`, skipping replies to abandoned commands."""
        while True:
            reply = decode_frame(self._read(frame_length(self._read(HEADER.size))), _REPLIES)
            if isinstance(reply, WorkerFailure):
                raise DeviceFailed(
                    f"rank {self.rank} failed: {reply.message}", fix=reply.fix, is_out_of_memory=reply.is_out_of_memory
                )
            if isinstance(reply, kind):
                return reply

    def _read(self, count: int) -> bytes:
        try:
            data = self._replies.read(count)
        except OSError:
            data = b""
        if len(data) < count:
            raise DeviceFailed(f"rank {self.rank} is gone")
        return data

    def close(self) -> None:
        """Close the link. A forked rank does this for the links to its siblings, which it has inherited."""
        self._replies.close()
        self._control.close()
