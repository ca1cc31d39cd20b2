"""What a slot needs from the language models that are loaded on it."""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Protocol


@dataclass(frozen=True, slots=True)
class ModelVram:
    """The VRAM that language models hold."""

    idle_bytes: int = 0
    busy_bytes: int = 0
    is_changing: bool = False  # A model is being loaded or unloaded, so the driver's reading may disagree.

    @property
    def total_bytes(self) -> int:
        return self.idle_bytes + self.busy_bytes


class ResidentModels(Protocol):
    """The models on one slot, which give way to its other work. `LoadedModels` implements this."""

    def vram(self) -> ModelVram: ...

    async def make_room_for_job(self) -> None:
        """Unload the models that could deprive a new work session of memory."""

    def room_for_juror(self, memory_mb: int, *, needs_gpu: bool) -> AbstractAsyncContextManager[None]:
        """Keep VRAM free of models during a verification.

        Entering raises DeviceBusy if the juror `needs_gpu` and must wait for a response in progress.
        """
