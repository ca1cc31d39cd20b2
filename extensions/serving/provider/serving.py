"""Opens a running node's registry of language models, and sets their memory budget."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import structlog
import trio

from ....executor.device.cores import default_threads
from ....executor.device.memory import host_memory
from ....executor.local_slots import SlotPlan
from ....executor.sandbox.runner import ProcessRunner
from ....executor.sandbox.sandbox import SandboxChoice
from ....node.config import ProviderConfig
from ....node.extension import ModelServing, ServedModels
from ....node.hub import HttpHub
from ....protocol.limits.shared import MICRO
from ....scheduler.node import Node
from ..backends.llama_cpp.options import ANY_GPU
from ..backends.placement import ModelPlacement
from ..models.home_registry import registry_folders
from ..models.kinds.table import BACKENDS
from ..models.registry import ModelRegistry, open_registry
from ..models.served import ServedModel
from ..models.slot import ModelSlot
from .hosting.early_download import EarlyDownloader
from .hosting.service import serve_on_demand
from .legacy import migrate_models
from .model_text import registry_json, registry_lines

MODELS_MEMORY_PPM = 500_000
"""The default share of the machine's RAM for loaded models, in parts per million."""
_log = structlog.get_logger()


def memory_budget(limit_mib: int | None) -> int:
    """Return the bytes of RAM that all loaded models may use together."""
    if limit_mib is not None:
        return limit_mib * 1024**2
    return host_memory().total_bytes * MODELS_MEMORY_PPM // MICRO


def model_slot(runner: ProcessRunner, plan: SlotPlan) -> ModelSlot:
    """Return a runner's slot as models use it. On a GPU, they get threads for the layers that remain on the CPU."""
    slot = runner.slot
    if slot.kind == "cpu":
        gpu = ANY_GPU if plan.device == "auto" else ""  # llama.cpp also runs on GPUs that jobs cannot use.
        return ModelSlot(runner.capacity, ModelPlacement(slot.threads, slot.cores, gpu))
    threads = plan.threads or default_threads()
    placement = ModelPlacement(threads, gpu=slot.gpu_id or ANY_GPU, disabled_layers=plan.disable_gpu_sandbox)
    return ModelSlot(runner.capacity, placement)


@asynccontextmanager
async def open_models(
    runner: ProcessRunner,
    folders: list[Path],
    budget: int,
    sandbox: SandboxChoice = "auto",
    slot: ModelSlot | None = None,
) -> AsyncIterator[ModelRegistry]:
    """Open a node's model registry, after migrating any records of release 0.1.0."""
    for path, reason in (await trio.to_thread.run_sync(migrate_models, folders)).items():
        _log.warning("a model is not served", record=str(path), reason=reason)
    sources = {kind: backend.open(runner, sandbox) for kind, backend in BACKENDS.items()}
    async with open_registry(folders, sources, budget=budget, ahead=True, slot=slot) as registry:
        yield registry


@dataclass(slots=True)
class RegistryOnSlot:
    """The `ServedModels` of a provider: its registry, and the slot that the models share with its jobs."""

    models: ModelRegistry
    slot: ModelSlot
    _last_use_s: dict[ServedModel, float] = field(default_factory=dict)

    def share_with(self, node: Node) -> None:
        self.slot.demand = partial(node.sharing.demand, self.slot.capacity.slot().name)
        node.sharing.model_fits = self.models.fits

    def used_servers(self) -> set[str]:
        entries = self.models.served
        used_entries = [entry for entry in entries if entry.users or entry.used_s != self._last_use_s.get(entry, 0.0)]
        self._last_use_s = {entry: entry.used_s for entry in entries}
        return {entry.registered.record.server for entry in used_entries} - {""}

    def set_paused(self, is_paused: bool) -> None:
        self.models.set_paused(is_paused)

    async def unload_idle(self) -> None:
        await self.models.unload_idle()

    def report_lines(self) -> list[str]:
        return registry_lines(self.models)

    def report_json(self) -> list[dict[str, Any]]:
        return registry_json(self.models)


class RegistryServing(ModelServing):
    @asynccontextmanager
    async def open(self, config: ProviderConfig, runner: ProcessRunner, plan: SlotPlan) -> AsyncIterator[ServedModels]:
        folders = registry_folders(config.profile.home, config.profile.name)
        budget = config.owner.memory_share(memory_budget(config.models_memory))
        slot = model_slot(runner, plan)
        async with open_models(runner, folders, budget, config.sandbox, slot) as registry:
            yield RegistryOnSlot(registry, slot)

    def start(self, config: ProviderConfig, node: Node, served: ServedModels | None, hubs: Sequence[HttpHub]) -> None:
        registry = served.models if isinstance(served, RegistryOnSlot) else None
        serve_on_demand(node, registry, hubs, config.on_demand, config.sandbox, config.profile.home)
        EarlyDownloader(node, hubs, config.on_demand).start()
