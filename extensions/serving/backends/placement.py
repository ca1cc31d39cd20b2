"""The hardware that a language model is loaded on."""

from __future__ import annotations

from dataclasses import dataclass

from ....executor.sandbox.sandbox_layers import SandboxLayer


@dataclass(frozen=True, slots=True)
class ModelPlacement:
    """The part of a slot that one model's process may use."""

    threads: int = 1
    cores: tuple[int, ...] = ()  # The logical CPUs that the process is pinned to, or none for any.
    gpu: str = ""  # The GPU as CUDA_VISIBLE_DEVICES takes it, or empty for the CPU.
    vram_bytes: int = 0  # The VRAM limit. Layers that exceed it stay in RAM.
    spare_bytes: int | None = None  # The granted part of `AvailableModel.spare_size`, or None for all of it.
    disabled_layers: tuple[SandboxLayer, ...] = ()  # The sandbox layers that the owner has disabled for the GPU.


DEFAULT_PLACEMENT = ModelPlacement()
