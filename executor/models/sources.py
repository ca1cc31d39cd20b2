"""What the model registry needs of a back end. The implementations are in `kinds/`; none imports torch.

A source checks a model (is it there, what computes it, how much memory will it take) and loads it. A loaded model opens
sessions until it is freed. Optional packages are imported when the first model of their kind is checked.
"""

from __future__ import annotations

import os
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from pathlib import Path
from stat import S_ISREG
from typing import Protocol, runtime_checkable

from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.inference import InferTask
from ...protocol.ports.compute import InferenceSession
from ..text.model import Inference
from .record import RegisteredModel


@dataclass(frozen=True, slots=True)
class AvailableModel:
    """A model that could be served now."""

    backend: bytes  # execution class
    size: int  # bytes that it takes in this process; 0 when another computes it
    stamp: str  # other when the model's files, or its server, may be others than before
    warm: bool | None = None  # what a model server says; None: it is warm while it is loaded here
    dimensions: int = 0  # of the vector that it makes of a text; 0: it answers in words


class ModelHandle(Protocol):
    """A model in memory."""

    def prepare(self) -> None:
        """A session will come soon. Never waits."""

    def session(self, task: InferTask) -> AbstractAsyncContextManager[InferenceSession]: ...
    async def free(self) -> None:
        """Give the memory back; waits for open sessions, is not cancelled, never raises."""


@runtime_checkable
class Evictable(Protocol):
    """A loaded model that its server may unload by itself."""

    async def is_evicted(self) -> bool: ...
    async def reload(self) -> None: ...


class ModelSource(Protocol):
    """Where models of one kind come from."""

    async def look(self, registered: RegisteredModel) -> AvailableModel:
        """Raises LocalError, ExecutionFailed or TransientError when it cannot be served now: the text says why."""

    async def load(self, registered: RegisteredModel) -> ModelHandle:
        """Load it. Raises ExecutionFailed or TransientError."""


class TorchRunner(Inference, Protocol):
    """What a ProcessRunner is to this module."""

    def prepare(self) -> None: ...
    async def hold(self) -> None: ...
    def release(self) -> None: ...


def stat_files(paths: tuple[Path, ...], most: int) -> tuple[list[int], str]:
    """Their sizes, of at most `most` bytes each, and a text that changes when one of them does."""
    sizes = []
    stamps = []
    for path in paths:
        try:
            status = os.stat(path)
        except OSError as error:
            raise ExecutionFailed(f"{path}: {error.strerror}") from None
        if not S_ISREG(status.st_mode):
            raise ExecutionFailed(f"{path} is not a file")
        if not 0 < status.st_size <= most:
            raise LocalError(f"has {status.st_size} bytes", field=str(path), fix=f"from 1 to {most}")
        sizes.append(status.st_size)
        stamps.append(f"{path}:{status.st_size}:{status.st_mtime_ns}")
    return sizes, " ".join(stamps)
