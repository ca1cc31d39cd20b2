"""A simulated 12 GB card with a real model registry and slot capacity. Any allocation beyond it fails the test."""

from __future__ import annotations

from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from unittest.mock import patch

from cyxnode.executor.device.memory import GpuMemory, Memory
from cyxnode.executor.sandbox import capacity
from cyxnode.executor.sandbox.budget import HostBudget
from cyxnode.executor.sandbox.wire import MemoryLease, Ready
from cyxnode.extensions.serving.backends.placement import ModelPlacement
from cyxnode.extensions.serving.models.registry import open_registry
from cyxnode.extensions.serving.models.slot import ModelSlot
from cyxnode.protocol.slots import JobDemand
from support.serving.model_registries import CountingSource, register_models

GB = 10**9
CARD_BYTES = 12 * GB


class GpuSource(CountingSource):
    """Loads simulated models that take all the VRAM that their placement allows."""

    def __init__(self, card, **sizes):
        super().__init__(**sizes)
        self.card = card
        self.spare_size = 0
        self.placements = {}

    async def probe(self, registered):
        return replace(await super().probe(registered), uses_gpu=True, spare_size=self.spare_size)

    async def load(self, registered, placement):
        name = registered.record.manifest.name
        self.placements[name] = placement
        with self.card.allocation(placement.vram_bytes):
            model = await super().load(registered, placement)
        model.placement = placement
        return model


@dataclass
class SharedGpu:
    taken_bytes: int = GB // 2  # By everything but loaded models. The desktop has some.
    free_ram_bytes: int = 28 * GB
    demand: JobDemand = field(default_factory=JobDemand)

    @property
    def on_gpu(self):
        """The GB of VRAM of each loaded model."""
        return {name: round(self.source.placements[name].vram_bytes / GB, 1) for name in self.source.loaded}

    @property
    def free_bytes(self):
        model_bytes = sum(self.source.placements[name].vram_bytes for name in self.source.loaded)
        return CARD_BYTES - self.taken_bytes - model_bytes

    @contextmanager
    def allocation(self, size):
        assert size <= self.free_bytes, "out of VRAM"
        self.taken_bytes += size
        try:
            yield
        finally:
            self.taken_bytes -= size

    @asynccontextmanager
    async def work_session(self, size):
        """Take `size` bytes as a training's process does."""
        await self.capacity.models.make_room_for_job()
        pipe = SimpleNamespace(alive=True, pid=None, lease=MemoryLease(GB, size))
        with self.allocation(size), self.capacity.leased_to(pipe):
            yield


@asynccontextmanager
async def shared_gpu(folder, *, has_gpu=True, sources=None, **sizes_gb):
    """Serve models of these sizes on a PC with 32 GB of RAM."""
    card = SharedGpu()
    card.source = GpuSource(card, **{name: int(size * GB) for name, size in sizes_gb.items()})
    card.ids = register_models(folder, sizes_gb)
    gpu = GpuMemory(CARD_BYTES, card.free_bytes, "GPU-1") if has_gpu else None
    ready = Ready({}, "cuda:0" if has_gpu else "cpu", "yes", "yes", forks=False, gpu=gpu)
    budget = HostBudget(16 * GB, read_ram=lambda: Memory(32 * GB, card.free_ram_bytes))
    card.capacity = capacity.SlotCapacity(ready, budget, "slot0", (), lambda uuid: card.free_bytes, lambda uuid: 0.0)
    card.slot = ModelSlot(card.capacity, ModelPlacement(6, gpu="GPU-1" if has_gpu else ""), lambda: card.demand)
    sources = {"gguf": card.source} | (sources or {})
    with patch.object(capacity, "READING_VALID_S", 0.0):
        async with open_registry([folder], sources, budget=16 * GB, slot=card.slot) as card.registry:
            yield card
