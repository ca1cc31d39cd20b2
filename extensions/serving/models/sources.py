"""The interfaces between the model registry and its back ends. Those are in `kinds/`; none imports torch.

A source checks a model (is it there, what computes it, how much memory will it take) and loads it. A loaded model opens
sessions until it is freed. Optional packages are imported when the first model of their kind is checked.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from pathlib import Path
from stat import S_ISREG
from typing import Protocol, runtime_checkable

from msgspec import UNSET, UnsetType

from ....executor.data.gguf_header import GgufHeader
from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.inference import InferTask
from ....protocol.language_model import Inference
from ....protocol.ports.compute import InferenceSession
from ..backends.llama_cpp.options import Placement
from ..backends.placement import DEFAULT_PLACEMENT, ModelPlacement
from .record import RegisteredModel


@dataclass(frozen=True, slots=True)
class AvailableModel:
    """A model that could be served now."""

    backend: bytes  # the hardware fingerprint
    size: int  # bytes of the node's memory budget; 0 if an external server runs it
    stamp: str  # changes whenever the model's files or its server may have changed
    warm: bool | None = None  # whether its server has it loaded; None to go by the node's own state
    dimensions: int = 0  # the embedding size, or 0 for a generative model
    uses_gpu: bool = False  # whether its back end can run it on the GPU of its slot
    spare_size: int = 0  # further bytes with which it can decode several requests at once
    server_vram_bytes: int = 0  # what a local Ollama holds for it while it is loaded
    image_tokens: int = 0  # the input tokens that an image is expected to take; 0 if the model cannot read images
    thinking: bool = False  # whether it is known to reason before it responds
    at_once: int = 1  # the concurrent conversations that its back end takes, unless its record allows more
    engine: str | UnsetType = UNSET  # as in `ModelOffer`
    chat_context: int = 0  # the context of its conversations, or 0 for that of its manifest

    def enlarged(self, extra_bytes: int) -> AvailableModel:
        """Return the model with more bytes of weights, or with fewer if the number is negative."""
        return replace(self, size=self.size + extra_bytes)


@dataclass(frozen=True, slots=True)
class ModelSize:
    """A quantisation of a model, with the disk space and memory that it takes."""

    quantisation: str
    file_bytes: int
    contexts: Mapping[int, AvailableModel]  # the model without adapters, for each context that suits the idle node
    adapter_bytes: int  # the memory that these contexts leave for adapters
    limit_bytes: int  # the memory of its device, or of GPU and RAM together if it needs both
    header: GgufHeader


class ModelHandle(Protocol):
    """A model in memory."""

    def prepare(self) -> None:
        """Get ready for an upcoming session, without blocking."""

    def session(self, task: InferTask) -> AbstractAsyncContextManager[InferenceSession]: ...
    async def free(self) -> None:
        """Release the model's memory after its open sessions end. This cannot be cancelled and never raises."""


@runtime_checkable
class Evictable(Protocol):
    """A loaded model that its server may unload by itself."""

    async def is_evicted(self) -> bool: ...
    async def reload(self) -> None: ...
    async def evict(self) -> None: ...


@runtime_checkable
class Offloaded(Protocol):
    """A loaded model whose own process may hold VRAM."""

    @property
    def placement(self) -> Placement: ...


@runtime_checkable
class SelfTested(Protocol):
    """A loaded model that has tested whether jurors can repeat its sampling."""

    @property
    def verifiable(self) -> bool: ...


class ModelSource(Protocol):
    """Checks and loads the models of one kind."""

    async def probe(self, registered: RegisteredModel) -> AvailableModel:
        """Check that the model can be served now. If not, raise LocalError, ExecutionFailed or TransientError."""

    async def load(self, registered: RegisteredModel, placement: ModelPlacement = DEFAULT_PLACEMENT) -> ModelHandle:
        """Load the model. Raises ExecutionFailed or TransientError."""


class TorchRunner(Inference, Protocol):
    """The part of `ProcessRunner` that captured models need."""

    def prepare(self) -> None: ...
    async def hold(self) -> None: ...
    def release(self) -> None: ...


def stat_files(paths: tuple[Path, ...], max_bytes: int) -> tuple[list[int], str]:
    """Return the files' sizes, each checked against `max_bytes`, and a stamp that changes when any file does."""
    sizes = []
    stamps = []
    for path in paths:
        try:
            status = os.stat(path)
        except OSError as error:
            raise ExecutionFailed(f"{path}: {error.strerror}") from None
        if not S_ISREG(status.st_mode):
            raise ExecutionFailed(f"{path} is not a file")
        if not 0 < status.st_size <= max_bytes:
            raise LocalError(f"has {status.st_size} bytes", field=str(path), fix=f"from 1 to {max_bytes}")
        sizes.append(status.st_size)
        stamps.append(f"{path}:{status.st_size}:{status.st_mtime_ns}")
    return sizes, " ".join(stamps)
