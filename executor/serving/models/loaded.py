"""Loads and evicts a node's models within one memory budget.

- Models are loaded one at a time. A caller waits for its turn, and for a limited time for free memory.
- A model in use is never unloaded. One that was removed or has changed is unloaded when its last user leaves.
  `memory.py` decides about the others.
- A model that fails to load is withdrawn with the reason. The registry decides when to retry it.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace

import structlog
import trio

from ....protocol.errors import CyxError, ExecutionFailed, TransientError
from ....protocol.inference import ModelKind
from ...limits import MODEL_IDLE_MAX_S, MODEL_MEMORY_WAIT_TIMEOUT_S
from .memory import LoadedModel, check_fits_budget, choose_evictions, idle, mebibytes
from .served import ServedModel
from .sources import Evictable, ModelHandle, ModelSource

log = structlog.get_logger()


class LoadedModels:
    """The models that are in memory, which may take `budget` bytes together."""

    def __init__(self, sources: Mapping[ModelKind, ModelSource], budget: int) -> None:
        self._sources = sources
        self._budget = budget
        self.is_paused = False  # While the node is paused, a server keeps none of its models in VRAM.
        self._loaded: list[ServedModel] = []
        self._load_lock = trio.Lock()
        self._changed = trio.Event()

    def check(self, size: int) -> None:
        """Raise ExecutionFailed if a model of `size` bytes exceeds the whole budget."""
        check_fits_budget(size, self._budget)

    def has_capacity_for(self, size: int) -> bool:
        """Return whether a model of `size` bytes fits without evicting another."""
        return choose_evictions(size, self._budget, self._usage()) == ()

    @asynccontextmanager
    async def use(self, entry: ServedModel) -> AsyncIterator[ModelHandle]:
        """Keep a model loaded while the context is open. Raises its source's error if it fails to load."""
        entry.users += 1
        try:
            yield await self._load(entry)
        finally:
            entry.users -= 1
            entry.used_s = trio.current_time()
            if entry.stale or self._must_evict(entry):
                await self._free(entry)
            self._notify()

    async def _load(self, entry: ServedModel) -> ModelHandle:
        async with entry.loading:
            if entry.loaded is not None:
                return entry.loaded
            async with self._load_lock:
                availability = entry.availability
                assert availability is not None
                await self._evict_for(availability.size)
                source = self._sources[entry.registered.record.manifest.kind]
                try:
                    entry.loaded = await source.load(entry.registered)
                except CyxError as error:
                    if not isinstance(error, TransientError):
                        entry.load_failure = (availability.stamp, trio.current_time(), str(error))
                    entry.withdraw(str(error))
                    raise
                entry.size = availability.size
                entry.load_failure = None
                entry.stale = entry.removed
                entry.availability = availability if availability.warm is None else replace(availability, warm=True)
                self._loaded.append(entry)
            log.info("model_loaded", model=entry.registered.record.manifest.name, mebibytes=mebibytes(entry.size))
            return entry.loaded

    async def _evict_for(self, size: int) -> None:
        self.check(size)
        with trio.move_on_after(MODEL_MEMORY_WAIT_TIMEOUT_S):
            while True:
                changed = self._changed
                loaded = tuple(self._loaded)
                evictions = choose_evictions(size, self._budget, self._usage())
                if evictions == ():
                    return
                for index in evictions or ():
                    await self._free(loaded[index])
                if evictions is None:
                    await changed.wait()
        raise ExecutionFailed(
            f"cannot reserve {mebibytes(size)} of {mebibytes(self._budget)} MiB of model memory: models in use hold "
            "the rest"
        )

    def _usage(self) -> list[LoadedModel]:
        return [LoadedModel(index, entry.size, entry.users, entry.used_s) for index, entry in enumerate(self._loaded)]

    async def _free(self, entry: ServedModel) -> None:
        """Unload a model unless it is in use. This is shielded from cancellation, which would leak its memory."""
        with trio.CancelScope(shield=True):
            async with entry.loading:
                if entry.users or entry.loaded is None:
                    return
                if self.is_paused and isinstance(entry.loaded, Evictable):
                    try:
                        await entry.loaded.evict()
                    except CyxError as error:
                        log.warning("the model server did not unload a model", cause=str(error))
                await entry.loaded.free()
                entry.loaded = None
                entry.size = 0
                entry.stale = False
                self._loaded.remove(entry)
        log.info("model_unloaded", model=entry.registered.record.manifest.name)
        self._notify()

    def _must_evict(self, entry: ServedModel) -> bool:
        return self.is_paused and isinstance(entry.loaded, Evictable)

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def unload_idle(self) -> None:
        """Unload the models that are stale or have been unused for MODEL_IDLE_MAX_S."""
        idle_indices = set(idle(self._usage(), trio.current_time(), MODEL_IDLE_MAX_S))
        for index, entry in enumerate(tuple(self._loaded)):
            if index in idle_indices or entry.stale or self._must_evict(entry):
                await self._free(entry)

    async def close(self) -> None:
        """Unload everything."""
        for entry in tuple(self._loaded):
            await self._free(entry)
