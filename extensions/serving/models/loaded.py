"""Loads and evicts a node's models within a RAM budget and the VRAM that their slot can spare.

- Models are loaded one at a time. A caller waits for its turn, and for a limited time for free memory.
- A model in use is never unloaded. One that was removed or has changed is unloaded when its last user leaves.
  `memory.py` decides about the others.
- Idle models give way to jobs, jurors, pauses and other programs. `slot.py` calculates what these leave.
- A model that fails to load is withdrawn with the reason. The registry decides when to retry it.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, replace

import structlog
import trio

from ....executor import limits
from ....executor.sandbox.resident_models import ModelVram
from ....protocol.errors import CyxError, DeviceBusy, ExecutionFailed, TransientError
from ....protocol.inference import ModelKind
from ....protocol.limits.shared import MICRO
from ..backends.llama import LlamaModel
from ..backends.placement import DEFAULT_PLACEMENT, ModelPlacement
from .memory import LoadedModel, check_fits_budget, choose_evictions, idle, mebibytes, vram_share
from .served import ServedModel
from .slot import ModelSlot, with_margin
from .sources import AvailableModel, Evictable, ModelHandle, ModelSource, Offloaded, SelfTested

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class _Allocation:
    """The memory of one loaded model."""

    ram_bytes: int
    vram_limit_bytes: int
    vram_bytes: int


class LoadedModels:
    """The models that are in memory. They share `budget` bytes of RAM, and the GPU of `slot` if it has one."""

    def __init__(self, sources: Mapping[ModelKind, ModelSource], budget: int, slot: ModelSlot | None = None) -> None:
        self._sources = sources
        self._budget = budget
        self._slot = slot
        self._gpu_slot = slot if slot is not None and slot.has_gpu else None
        self.is_paused = False
        self._loaded: dict[ServedModel, _Allocation] = {}
        self._load_lock = trio.Lock()
        self._changed = trio.Event()
        self._transitions = 0  # The loads and unloads in progress.
        self._gpu_load: tuple[trio.CancelScope, int] | None = None  # The load in progress, with its VRAM.
        self._load_waits_since_s = math.inf
        if slot is not None:
            slot.capacity.models = self

    # Capacity

    @property
    def device_bytes(self) -> int:
        """The size of the largest model that fits the idle GPU, or the RAM budget if there is no GPU."""
        return self._budget if self._gpu_slot is None else self._gpu_slot.idle_vram_bytes

    @property
    def ram_budget_bytes(self) -> int:
        return self._budget

    @property
    def has_gpu_slot(self) -> bool:
        """Whether models share a GPU with jobs."""
        return self._gpu_slot is not None

    @property
    def hardware(self) -> ModelPlacement:
        return DEFAULT_PLACEMENT if self._slot is None else self._slot.placement

    def capacity_bytes(self, *, uses_gpu: bool) -> int:
        """Return the RAM and VRAM that a model could have on the idle node."""
        return self._budget + (self.device_bytes if self.has_gpu_slot and uses_gpu else 0)

    def check(self, availability: AvailableModel) -> None:
        """Raise ExecutionFailed if a model would not fit even an idle node."""
        check_fits_budget(availability.size, self.capacity_bytes(uses_gpu=availability.uses_gpu))

    def has_capacity_for(self, availability: AvailableModel) -> bool:
        """Return whether a model can be loaded ahead of its use, without competing with a job or another model."""
        if availability.warm:
            return True
        if self._slot is not None and self._slot.is_shared:
            return False
        if vram_bytes := self._wanted_vram(availability):
            return vram_bytes <= self._vram_limit() - self.vram().total_bytes
        return choose_evictions(availability.size, self._budget, self._usage(self._ram_of)) == ()

    def fits(self, entry: ServedModel, later_job_mb: int | None = None) -> bool:
        """Return whether a model can run at its usual speed beside the slot's current work, or beside a later job."""
        is_in_ram = later_job_mb is None and entry in self._loaded and bool(self._ram_of(entry))
        return entry.availability is None or self.has_room_for(entry.availability, later_job_mb, is_in_ram=is_in_ram)

    def has_room_for(
        self, availability: AvailableModel, later_job_mb: int | None = None, *, is_in_ram: bool = False
    ) -> bool:
        """Return whether the slot's current work, or a later job, leaves the memory for a model of this size."""
        slot = self._slot
        if slot is None or (later_job_mb is None and not slot.is_shared):
            return True
        if vram_bytes := self._wanted_vram(availability):
            limit_bytes = slot.vram_limit_bytes(later_job_mb)
            if vram_bytes <= limit_bytes:
                return True
            if not 0 < availability.size <= limits.SMALL_MODEL_BYTES:
                return False
        return not availability.size or is_in_ram or availability.size <= self._ram_limit(later_job_mb)

    def has_vram_for(self, availability: AvailableModel) -> bool:
        """Return whether other work and other programs now leave all the VRAM that a model wants."""
        return self._wanted_vram(availability) <= self._vram_limit()

    def vram(self) -> ModelVram:
        """Return the VRAM of the loaded models, including those that a local Ollama holds for this node."""
        return ModelVram(
            idle_bytes=sum(self._vram_of(entry) for entry in self._loaded if not entry.users),
            busy_bytes=sum(self._vram_of(entry) for entry in self._loaded if entry.users),
            is_changing=bool(self._transitions),
        )

    def _wanted_vram(self, availability: AvailableModel) -> int:
        if self._gpu_slot is None:
            return 0
        return availability.size if availability.uses_gpu else availability.server_vram_bytes

    def _ram_of(self, entry: ServedModel) -> int:
        return self._loaded[entry].ram_bytes

    def _vram_of(self, entry: ServedModel) -> int:
        if entry.availability is not None and entry.availability.warm:
            return self._wanted_vram(entry.availability)
        return self._loaded[entry].vram_bytes

    def _vram_limit(self) -> int:
        return 0 if self._gpu_slot is None or self.is_paused else self._gpu_slot.vram_limit_bytes()

    def _ram_limit(self, later_job_mb: int | None = None) -> int:
        spare_bytes = math.inf if self._slot is None else self._slot.spare_ram_bytes(later_job_mb)
        return int(min(self._budget, max(0, spare_bytes + sum(map(self._ram_of, self._loaded)))))

    def _usage(self, size_of: Callable[[ServedModel], int]) -> list[LoadedModel]:
        return [
            LoadedModel(index, size_of(entry), entry.users, entry.used_s) for index, entry in enumerate(self._loaded)
        ]

    # Loading

    @asynccontextmanager
    async def use(self, entry: ServedModel) -> AsyncIterator[ModelHandle]:
        """Keep a model loaded while the context is open. Raises its source's error if it fails to load."""
        # Overlapping sessions of one model must not keep another model out for ever.
        while (
            entry.size > limits.SMALL_MODEL_BYTES
            and trio.current_time() - self._load_waits_since_s > limits.MODEL_TURN_S
        ):
            await self._changed.wait()
        entry.users += 1
        try:
            yield await self._load(entry)
        finally:
            entry.users -= 1
            entry.used_s = trio.current_time()
            if self._gpu_slot is not None:
                self._gpu_slot.note_own_use()
            if entry.stale or self._must_leave_gpu(entry):
                await self._free(entry)
            self._notify()

    async def _load(self, entry: ServedModel) -> ModelHandle:
        async with entry.loading:
            while entry.loaded is None:
                async with self._load_lock:
                    await self._try_load(entry)
            return entry.loaded

    async def _try_load(self, entry: ServedModel) -> None:
        """Load a model, unless a job, a juror or a pause takes its VRAM meanwhile."""
        availability = entry.availability
        assert availability is not None
        vram_bytes = await self._evict_for(availability)
        spare_bytes = self._spare_bytes(availability, vram_bytes)
        vram_bytes += spare_bytes if vram_bytes else 0
        placement = self._placement(availability, vram_bytes, spare_bytes)
        source = entry.source or self._sources[entry.registered.record.manifest.kind]
        with self._loading(vram_bytes or self._wanted_server_vram(availability)):
            try:
                entry.loaded = await source.load(entry.registered.with_context(availability.chat_context), placement)
            except CyxError as error:
                if not isinstance(error, TransientError):
                    entry.load_failure = (availability.stamp, trio.current_time(), str(error))
                entry.withdraw(str(error))
                raise
            entry.size = availability.size + spare_bytes
            entry.load_failure = None
            entry.stale = entry.removed
            entry.availability = availability if availability.warm is None else replace(availability, warm=True)
            used_bytes = entry.loaded.placement.vram_bytes if vram_bytes and isinstance(entry.loaded, Offloaded) else 0
            self._loaded[entry] = _Allocation(entry.size - (vram_bytes if used_bytes else 0), vram_bytes, used_bytes)
            name = entry.registered.record.manifest.name
            entry.verifiable = not isinstance(entry.loaded, SelfTested) or entry.loaded.verifiable
            if not entry.verifiable:
                log.warning("llama.cpp failed the sampler test, so only conversations are sold", model=name)
            entry.cpu_notice = self._cpu_notice(entry.loaded, availability, placement)
            if entry.cpu_notice:
                log.warning("a model does not run entirely on the GPU", model=name, cause=entry.cpu_notice)
            log.info("model_loaded", model=name, mebibytes=mebibytes(entry.size), on_gpu=mebibytes(used_bytes))

    def _cpu_notice(self, loaded: ModelHandle, availability: AvailableModel, granted: ModelPlacement) -> str:
        """Explain why llama.cpp has left layers on the CPU, unless the node is meant to compute there."""
        expects_gpu = self.has_gpu_slot or (availability.uses_gpu and self.hardware.gpu)
        if not expects_gpu or not isinstance(loaded, LlamaModel):
            return ""
        placement = loaded.placement
        if not availability.uses_gpu:
            cause = "the node has the CPU build of llama.cpp"
        elif granted.gpu and not placement.finds_gpu:
            cause = "llama.cpp finds no GPU"
        else:
            cause = "the GPU has too little free memory"
        cpu_layers = placement.layers - placement.gpu_layers
        return f"{cpu_layers} of {placement.layers} layers run on the CPU, because {cause}" if cpu_layers > 0 else ""

    async def reload(self, entry: ServedModel, handle: Evictable) -> None:
        """Make room for a model that its server has unloaded, and have the server load it again."""
        assert entry.availability is not None
        availability = entry.availability = replace(entry.availability, warm=False)
        async with self._load_lock:
            while True:
                await self._evict_for(availability)
                with self._loading(self._wanted_server_vram(availability)):
                    await handle.reload()
                    entry.availability = replace(entry.availability, warm=True)
                    return

    def _wanted_server_vram(self, availability: AvailableModel) -> int:
        return 0 if availability.size or availability.warm else self._wanted_vram(availability)

    def _spare_bytes(self, availability: AvailableModel, vram_bytes: int) -> int:
        """Return a model's memory for concurrent requests: up to half of what it leaves free on its device."""
        if vram_bytes:
            free_bytes = self._vram_limit() - self.vram().total_bytes
        else:
            free_bytes = self._ram_limit() - sum(map(self._ram_of, self._loaded))
        return max(0, min(availability.spare_size, (free_bytes - availability.size) // 2))

    def _placement(self, availability: AvailableModel, vram_bytes: int, spare_bytes: int) -> ModelPlacement:
        placement = self.hardware
        if placement.gpu and self._gpu_slot is None and availability.uses_gpu and not self.is_paused:
            # Jobs cannot use this GPU, so the model counts against the RAM budget.
            vram_bytes = availability.size + spare_bytes
        return replace(
            placement, gpu=placement.gpu if vram_bytes else "", vram_bytes=vram_bytes, spare_bytes=spare_bytes
        )

    @contextmanager
    def _loading(self, vram_bytes: int) -> Iterator[None]:
        with self._transition(), trio.CancelScope() as scope:
            self._gpu_load = (scope, vram_bytes) if vram_bytes else None
            try:
                yield
            finally:
                self._gpu_load = None

    @contextmanager
    def _transition(self) -> Iterator[None]:
        self._transitions += 1
        try:
            yield
        finally:
            self._transitions -= 1
            if self._slot is not None:
                self._slot.capacity.refresh()
            self._notify()

    async def _evict_for(self, availability: AvailableModel) -> int:
        """Make room for a model, and return the VRAM that its process may take."""
        self.check(availability)
        self._load_waits_since_s = trio.current_time()
        try:
            with trio.move_on_after(limits.MODEL_MEMORY_WAIT_TIMEOUT_S):
                while True:
                    changed = self._changed
                    vram_bytes, evictions = self._plan(availability)
                    if evictions == ():
                        return vram_bytes
                    if evictions is None:
                        await changed.wait()
                    else:
                        await self._free(tuple(self._loaded)[evictions[0]])
        finally:
            self._load_waits_since_s = math.inf
            self._notify()
        size = availability.size or availability.server_vram_bytes
        raise ExecutionFailed(
            f"cannot reserve {mebibytes(size)} of {mebibytes(self.device_bytes)} MiB of model memory: models in use "
            "hold the rest"
        )

    def _plan(self, availability: AvailableModel) -> tuple[int, tuple[int, ...] | None]:
        """Return a model's share of the VRAM, and what `choose_evictions` requires for it."""
        vram_limit = self._vram_limit()
        vram_usage = self._usage(self._vram_of)
        if server_bytes := self._wanted_server_vram(availability):
            if not (self.is_paused or (self._slot is not None and self._slot.is_shared)):
                # Ollama makes do with the free VRAM, so it need not wait for models in use.
                return 0, choose_evictions(min(server_bytes, vram_limit), vram_limit, vram_usage) or ()
            if server_bytes > vram_limit:
                raise TransientError("the GPU is in use, and the model does not fit beside that work: retry later")
            return 0, choose_evictions(server_bytes, vram_limit, vram_usage)
        vram_bytes = vram_share(availability.size, vram_limit, self.vram().total_bytes) if availability.uses_gpu else 0
        ram_bytes = availability.size - vram_bytes
        if ram_bytes > (ram_limit := self._ram_limit()):
            raise TransientError(
                f"the model needs {mebibytes(availability.size)} MiB, and other work leaves it "
                f"{mebibytes(vram_bytes + ram_limit)} MiB: retry later"
            )
        evictions = choose_evictions(vram_bytes, vram_limit, vram_usage) if vram_bytes else ()
        if evictions == () and ram_bytes:
            evictions = choose_evictions(ram_bytes, ram_limit, self._usage(self._ram_of))
        return vram_bytes, evictions

    # Giving way

    async def make_room_for_job(self) -> None:
        """Unload the models that could deprive a new work session of memory, waiting briefly for those in use."""
        slot = self._slot
        assert slot is not None
        demand = slot.demand()
        # A session that only replays a claim has no lease, so its size is unknown.
        is_size_known = bool(demand.memory_mb) and not demand.is_starting
        needed_bytes = with_margin(demand.memory_mb * MICRO) if is_size_known else math.inf
        await self._evict_while(lambda: slot.spare_ram_bytes() < 0, self._ram_of)
        with trio.move_on_after(limits.JOB_WAITS_FOR_MODELS_S):
            while slot.has_gpu:
                changed = self._changed
                await self._clear_vram(slot, needed_bytes)
                if not self.vram().total_bytes or slot.capacity.free_vram_bytes() >= with_margin(slot.job_bytes()):
                    return
                await changed.wait()

    @asynccontextmanager
    async def room_for_juror(self, memory_mb: int, *, needs_gpu: bool) -> AsyncIterator[None]:
        """Keep VRAM free of models during a verification. See `ResidentModels`."""
        slot = self._gpu_slot
        size = memory_mb * MICRO
        if slot is None or size > slot.capacity.free_vram_bytes() + self.vram().total_bytes:
            yield
            return
        with slot.reserved_for_juror(size):
            await self._clear_vram(slot, with_margin(size))
            if needs_gpu and self.vram().busy_bytes and slot.capacity.free_vram_bytes() < size:
                slot.expect_juror(size)
                raise DeviceBusy("a language model is responding on the GPU")
            yield

    async def _clear_vram(self, slot: ModelSlot, needed_bytes: float) -> None:
        await self._cancel_excess_load()
        await self._evict_while(lambda: slot.capacity.free_vram_bytes() < needed_bytes, self._vram_of)

    async def _cancel_excess_load(self) -> None:
        load = self._gpu_load
        if load is not None and load[1] + self.vram().total_bytes > self._vram_limit():
            load[0].cancel()
            while self._gpu_load is load:
                await self._changed.wait()

    async def _evict_while(self, is_short: Callable[[], bool], size_of: Callable[[ServedModel], int]) -> None:
        for entry in sorted(self._loaded, key=lambda entry: entry.used_s):
            if entry in self._loaded and not entry.users and size_of(entry) and is_short():
                await self._free(entry)

    def _must_leave_gpu(self, entry: ServedModel) -> bool:
        if entry not in self._loaded:
            return False
        if self.is_paused:
            return isinstance(entry.loaded, Evictable) or bool(self._vram_of(entry))
        if self._gpu_slot is None or not self._vram_of(entry) or not self._gpu_slot.is_shared:
            return False
        limit_bytes = self._vram_limit()
        return not limit_bytes or self.vram().total_bytes > limit_bytes + limits.MODEL_VRAM_HEADROOM_BYTES

    def _could_offload_more(self, entry: ServedModel) -> bool:
        """Return whether a model was loaded while the GPU was taken, and would now get much more of it."""
        if entry not in self._loaded or entry.availability is None or not entry.availability.uses_gpu:
            return False
        granted_bytes = self._loaded[entry].vram_limit_bytes
        room_bytes = self._vram_limit() - self.vram().total_bytes + self._vram_of(entry)
        return granted_bytes < min(entry.availability.size, granted_bytes + 2 * limits.SMALL_MODEL_BYTES) <= room_bytes

    # Unloading

    async def _free(self, entry: ServedModel) -> None:
        """Unload a model unless it is in use. This is shielded from cancellation, which would leak its memory.

        Ollama may keep it for its other clients, unless it is on the slot's GPU or its memory is wanted.
        """
        with trio.CancelScope(shield=True):
            async with entry.loading:
                if entry.users or entry.loaded is None:
                    return
                is_in_the_way = self.is_paused or self._is_job_waiting() or self._vram_of(entry)
                with self._transition():
                    if is_in_the_way and isinstance(entry.loaded, Evictable):
                        try:
                            await entry.loaded.evict()
                            entry.availability = entry.availability and replace(entry.availability, warm=False)
                        except CyxError as error:
                            log.warning("the model server did not unload a model", cause=str(error))
                    await entry.loaded.free()
                    entry.loaded = None
                    entry.size = 0
                    entry.stale = False
                    del self._loaded[entry]
        log.info("model_unloaded", model=entry.registered.record.manifest.name)

    def _is_job_waiting(self) -> bool:
        return self._slot is not None and self._slot.demand().is_waiting_for_memory

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def unload_idle(self) -> None:
        """Unload the idle models that are in the way of other work, stale, or unused for MODEL_IDLE_MAX_S."""
        if self.is_paused:
            await self._cancel_excess_load()
        is_quiet = not self._transitions and not self.vram().busy_bytes
        if is_quiet and self._gpu_slot is not None and self._gpu_slot.is_wanted_by_others():
            await self._evict_while(lambda: True, self._vram_of)
        timeout_s = limits.MODEL_IDLE_WANTED_S if self._is_job_waiting() else limits.MODEL_IDLE_MAX_S
        idle_indices = set(idle(self._usage(self._ram_of), trio.current_time(), timeout_s))
        for index, entry in enumerate(tuple(self._loaded)):
            if entry.users:
                continue
            is_misplaced = self._must_leave_gpu(entry) or self._could_offload_more(entry)
            if self.is_paused or is_misplaced or entry.stale or index in idle_indices:
                await self._free(entry)

    async def close(self) -> None:
        """Unload everything."""
        for entry in tuple(self._loaded):
            await self._free(entry)
