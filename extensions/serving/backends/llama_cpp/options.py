"""How a GGUF model is to be loaded, and where it runs once it is."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path
from typing import Annotated

from msgspec import Meta

from ..placement import DEFAULT_PLACEMENT, ModelPlacement

SEQUENCES_MAX = 8
ANY_GPU = "any"  # as `ModelPlacement.gpu`: all GPUs that llama.cpp finds, and all their free VRAM unless limited
_READ_BYTES = 1 << 20
_Name = Annotated[str, Meta(max_length=200)]
_Count = Annotated[int, Meta(ge=0, le=2**53)]


@dataclass(frozen=True, slots=True)
class LoadOptions:
    """The settings of one model process."""

    hardware: ModelPlacement = DEFAULT_PLACEMENT
    shards: tuple[str, ...] = ()  # the files of a split model, except the first
    projector: str = ""  # the GGUF file of a vision encoder
    adapters: tuple[str, ...] = ()  # the GGUF files of LoRA adapters, of which each request may choose one
    template: str = ""  # a Jinja chat template that replaces the model's own
    sequences: int = SEQUENCES_MAX  # the most requests to decode in one batch
    verified: bool = False  # the caller has verified the files, so their digest is not checked

    def model_files(self, path: str) -> tuple[str, ...]:
        """Return the files that the manifest's digest covers, given the first one."""
        return tuple(filter(None, (path, *self.shards, self.projector)))


@dataclass(frozen=True, slots=True)
class Variant:
    """What distinguishes the models that share one process."""

    adapter: str = ""  # one of `LoadOptions.adapters`, or empty for the base model
    stop_tokens: tuple[int, ...] = ()  # end a response, in addition to the model's own end tokens
    context_limit: int | None = None  # applies if the process has a longer context


BASE_VARIANT = Variant()


@dataclass(frozen=True, slots=True)
class MemoryNeed:
    """The bytes to reserve for a model with one sequence, and for each further sequence."""

    size: _Count
    sequence_bytes: _Count


@dataclass(frozen=True, slots=True)
class GpuDevice:
    """A GPU that the installed build of llama.cpp can use."""

    backend: _Name  # CUDA, Vulkan or ROCm
    name: _Name
    free_bytes: _Count
    total_bytes: _Count


@dataclass(frozen=True, slots=True)
class Placement:
    """Where a loaded model runs, and what it supports."""

    device: _Name  # 'cpu', or the name of the GPU
    backend: _Name  # CPU, CUDA, Vulkan or ROCm
    gpu_layers: _Count
    layers: _Count
    vram_bytes: _Count
    threads: _Count
    sequences: Annotated[int, Meta(ge=1, le=SEQUENCES_MAX)]
    context: _Count  # tokens of one sequence
    verifiable: bool  # whether jurors can replay its responses
    images: bool
    tools: bool  # whether its chat template has a format for tools
    finds_gpu: bool


def files_digest(paths: Iterable[str | Path]) -> bytes:
    """Return the SHA-256 of the concatenated files: a model's shards in order, then its projector. Raises OSError."""
    hasher = sha256()
    for path in paths:
        with Path(path).open("rb") as file:
            while part := file.read(_READ_BYTES):
                hasher.update(part)
    return hasher.digest()
