"""What rank 0 and another rank tell each other over their socket pair. Tensors go through `collectives.py`. No torch.

An idle rank waits on this socket and not in a collective, where it would keep its GPU busy.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypeVar

from ....protocol.errors import DeviceFailed
from ..wire import HEADER, Alive, LoadOrder, Ready, WorkerFailure, decode_frame, encode_frame, frame_length

T = TypeVar("T")
GPU_REFUSED = "NVML cannot open every GPU of this machine, as NCCL requires"


@dataclass(frozen=True, slots=True)
class RunStep:
    """Receive the weights, compute your batches of this step, and add them to the sum."""

    step: int
    interruptible: bool  # see `program/interruption.py`


@dataclass(frozen=True, slots=True)
class StepLaunched:
    """The rank has launched its batches; its device may still be at work. Otherwise it adds zeros."""

    fault: str = ""
    interrupted: bool = False


@dataclass(frozen=True, slots=True)
class RunValidation:
    """Receive the weights, and evaluate your share of the validation set. The next command cancels it."""

    number: int


@dataclass(frozen=True, slots=True)
class ValidationDone:
    """The rank's `validation_sums`; none if they failed or were cancelled."""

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

    def give(self, files: Sequence[int]) -> None:
        """Hand over the order's files, before the first command."""
        socket.send_fds(self._control, [b"f"], files)

    def send(self, command: object) -> None:
        """Never waits for the rank."""
        try:
            self._control.sendall(encode_frame(command))
        except OSError:
            raise DeviceFailed(f"rank {self.rank} is gone") from None

    def receive(self, kind: type[T]) -> T:
        """The next reply of this kind. Others belong to commands whose reply nobody waited for."""
        while True:
            reply = decode_frame(self._read(frame_length(self._read(HEADER.size))), _REPLIES)
            if isinstance(reply, WorkerFailure):
                raise DeviceFailed(f"rank {self.rank} failed: {reply.message}")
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
        """For a forked rank, which must not keep the links to its siblings."""
        self._replies.close()
        self._control.close()
