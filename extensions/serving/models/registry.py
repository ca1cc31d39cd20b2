"""The models that a node serves: those that are registered and can run now, loaded and unloaded on demand.

- A model is offered while the last refresh found it available. A missing file or a server that is down withdraws the
  offer with a reason, until the problem goes away. Each refresh rereads the folder, so it may change while the node
  runs.
- Loaded models share one memory budget (see `loaded.py`). A model that exceeds it on its own is never offered.
- A model that failed to load is retried once its files change or MODEL_RETRY_S has passed. So is one that failed in
  several consecutive sessions, unless it passes a self-test: those prompts may have been crafted to break it.
- With `ahead`, each newly offered model is preloaded if it fits beside the others, so that even its first response
  starts quickly.
- Throughput is measured in sessions, as tokens per second of generation.
- A load outlives the session that started it, so a model that takes minutes to load is ready for a later session.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, contextmanager
from pathlib import Path

import structlog
import trio

from ....executor.limits import MODEL_FAILURES_MAX, MODEL_POLL_INTERVAL_S, MODEL_RETRY_S
from ....protocol.causes import shortened
from ....protocol.errors import CyxError, ExecutionFailed, TransientError
from ....protocol.inference import InferTask, ModelKind
from ....protocol.language_model import check_task
from ....protocol.limits.compute import MODELS_OFFERED_MAX
from ....protocol.limits.conversation import MODEL_LOAD_WAIT_S
from ....protocol.messages.presence import ModelOffer
from ....protocol.ports.compute import InferenceSession
from .chat_context import with_chat_context
from .kinds.llama import LlamaSource
from .loaded import LoadedModels
from .proof import run_self_test
from .record import UnreadableRecord, read_registry, short_id
from .served import BackgroundLoad, ServedModel
from .server_errors import hiding_server
from .session import MeasuredSession, Speed
from .slot import ModelSlot
from .sources import AvailableModel, Evictable, ModelHandle, ModelSource

log = structlog.get_logger()


class ModelRegistry:
    """Serves the models registered in `folders` within `budget` bytes of memory. Create it with `open_registry`."""

    def __init__(
        self,
        nursery: trio.Nursery,
        folders: Sequence[Path],
        sources: Mapping[ModelKind, ModelSource],
        *,
        budget: int,
        ahead: bool = False,
        slot: ModelSlot | None = None,
    ) -> None:
        self._ahead = ahead
        self._seen = set[bytes]()
        self._preload_lock = trio.Lock()
        self._nursery = nursery
        self._folders = tuple(folders)
        self._sources = sources
        self._loaded_models = LoadedModels(sources, budget, slot)
        self._served: dict[bytes, ServedModel] = {}
        self._faults: tuple[UnreadableRecord, ...] = ()

    # Offers

    @property
    def served(self) -> tuple[ServedModel, ...]:
        """Every model of the registry, by name, with or without an offer."""
        return tuple(entry for entry in self._served.values() if entry.source is None)

    @property
    def faults(self) -> tuple[UnreadableRecord, ...]:
        """The files in the registry that are not valid records."""
        return self._faults

    def offers(self) -> tuple[ModelOffer, ...]:
        """Return the public offers, sorted by name, and then those of the models that buyers have requested."""
        public = [offer for entry in self.served if not entry.is_private and (offer := entry.offer())]
        requested = [entry for entry in self._served.values() if entry.source or entry.is_requested]
        return (*public[:MODELS_OFFERED_MAX], *(offer for entry in requested if (offer := entry.offer())))

    def fits(self, pool: bytes, later_job_mb: int | None = None) -> bool:
        """Return whether the model of a pool can run beside the slot's current work, or beside a later job."""
        entries = (entry for entry in self._served.values() if (offer := entry.offer()) and pool in offer.pools)
        return all(self._loaded_models.fits(entry.process, later_job_mb) for entry in entries)

    def unavailable_reason(self, entry: ServedModel) -> str:
        """Return why a model is not offered, or '' if it is."""
        is_offered = entry.is_private or any(offer.model == entry.registered.id for offer in self.offers())
        if not entry.reason and not is_offered:
            return f"a node offers {MODELS_OFFERED_MAX} models at most, the first by name"
        return entry.reason

    async def refresh(self) -> None:
        """Reread the registry and check every model. A problem withdraws the model's offer instead of raising."""
        # The files are small, so this blocks for about a millisecond.
        registered, faults = read_registry(self._folders)
        for fault in set(faults) - set(self._faults):
            log.warning("model_record_unusable", path=str(fault.path), cause=fault.reason)
        self._faults = faults
        previous = {model: entry for model, entry in self._served.items() if entry.source is None}
        self._served = {model: entry for model, entry in self._served.items() if entry.source is not None}
        for model in registered:
            entry = previous.pop(model.id) if model.id in previous else ServedModel(model, Speed(model.record))
            entry.registered = model
            self._served[model.id] = entry
        for removed_entry in previous.values():
            removed_entry.removed = True
            removed_entry.stale = True
            removed_entry.withdraw("it is no longer in the local model registry")
        async with trio.open_nursery() as nursery:
            for entry in tuple(self._served.values()):
                nursery.start_soon(self._check_model, entry)
        if self._ahead:
            self._nursery.start_soon(self._preload)

    async def _check_model(self, entry: ServedModel) -> None:
        source = entry.source or self._sources.get(entry.registered.record.manifest.kind)
        try:
            if source is None:
                raise ExecutionFailed("this node has no backend for it")
            availability = await source.probe(entry.registered)
            self._loaded_models.check(availability)
            if entry.registered.record.extends_context and isinstance(source, LlamaSource):
                availability = await with_chat_context(source, self._loaded_models, entry, availability)
        except CyxError as error:
            entry.withdraw(str(error))
            return
        if entry.availability is not None and entry.availability.stamp != availability.stamp:
            entry.stale = entry.loaded is not None
        entry.availability = availability
        if entry.load_failure is not None and not self._should_retry(entry.load_failure, availability):
            entry.withdraw(entry.load_failure[2])
        elif entry.reason:
            log.info("model_offered", model=entry.registered.record.manifest.name, model_id=entry.registered.short_id)
            entry.reason = ""

    async def _preload(self) -> None:
        """Preload the newly offered models one at a time, skipping any that would evict another."""
        async with self._preload_lock:
            for model, entry in tuple(self._served.items()):
                if self._loaded_models.is_paused:
                    return
                if (
                    model in self._seen
                    or entry.source
                    or entry.is_private
                    or entry.reason
                    or entry.availability is None
                ):
                    continue
                self._seen.add(model)
                if entry.loaded is None and self._loaded_models.has_capacity_for(entry.availability):
                    await self._warm_up(entry)

    def _should_retry(self, failure: tuple[str, float, str], availability: AvailableModel) -> bool:
        stamp, since_s, _ = failure
        return stamp != availability.stamp or trio.current_time() - since_s >= MODEL_RETRY_S

    # Models that buyers request

    @property
    def loaded_models(self) -> LoadedModels:
        return self._loaded_models

    def source_of(self, kind: ModelKind) -> ModelSource:
        return self._sources[kind]

    @contextmanager
    def hosting(self, entry: ServedModel) -> Iterator[None]:
        """Serve a model without a record while the context is open."""
        self._served[entry.registered.id] = entry
        try:
            yield
        finally:
            del self._served[entry.registered.id]

    # Sessions

    def prepare(self, model: bytes) -> None:
        """Start loading a model in the background if necessary, without blocking."""
        entry = self._served.get(model)
        if entry is not None and not entry.reason and not entry.process.loading.locked():
            self._nursery.start_soon(self._warm_up, entry.process)

    async def _warm_up(self, entry: ServedModel) -> None:
        try:
            async with self._loaded_models.use(entry) as loaded:
                loaded.prepare()
        except CyxError as error:
            log.warning("model_not_loaded", model=entry.registered.record.manifest.name, cause=str(error))

    def job_session(self, model: bytes, task: InferTask) -> AbstractAsyncContextManager[InferenceSession]:
        """Open a session with the context that the model's id names, which is the same for a worker and its jurors."""
        return self.session(model, task, is_job=True)

    @asynccontextmanager
    async def session(self, model: bytes, task: InferTask, *, is_job: bool = False) -> AsyncIterator[InferenceSession]:
        """Load the model with this id and open a session for `task`.

        Entering raises ExecutionFailed if the model is not served here or fails to load, LocalError if the task does
        not suit it, and TransientError if its server does not answer or it is still loading.
        """
        check_task(task)
        entry = self._served.get(model)
        if entry is None:
            raise ExecutionFailed(f"this node does not serve the model {short_id(model)}")
        with hiding_server(entry.registered.record):
            async with self._session(entry, task, is_job=is_job) as session:
                yield session

    @asynccontextmanager
    async def _session(self, entry: ServedModel, task: InferTask, *, is_job: bool) -> AsyncIterator[InferenceSession]:
        name = entry.registered.record.manifest.name
        if entry.reason or entry.availability is None:
            # The reason about a server names its URL, and fixes that only the owner can apply.
            reason = "the provider's model server does not serve it" if entry.registered.record.server else entry.reason
            raise ExecutionFailed(shortened(f"{name} is currently unavailable: {reason}", 400))
        process = entry.process
        async with AsyncExitStack() as stack:
            if process is not entry:
                stack.enter_context(entry.in_use())
            loaded = await stack.enter_async_context(self._use(process))
            try:
                session = await stack.enter_async_context(entry.open_session(loaded, task, is_job=is_job))
            except (ExecutionFailed, TransientError) as error:
                self._session_failed(process, error)
                raise
            failures_before = process.failures
            try:
                yield MeasuredSession(
                    session,
                    entry.speed,
                    lambda error: self._session_failed(process, error),
                    lambda: entry.is_crowded(task),
                    process.cpu_notice,
                )
            finally:
                process.failures = process.failures if process.failures > failures_before else 0

    @asynccontextmanager
    async def _use(self, entry: ServedModel) -> AsyncIterator[ModelHandle]:
        """Load a model and keep it loaded. Ollama unloads models by itself, so it is asked before every session."""
        entry.users += 1  # or another load could evict it before this task runs again
        try:
            if entry.loaded is None or isinstance(entry.loaded, Evictable):
                await self._await_load(entry)
        finally:
            entry.users -= 1
        async with self._loaded_models.use(entry) as loaded:
            yield loaded

    async def _await_load(self, entry: ServedModel) -> None:
        load = entry.background_load
        if load is None:
            load = entry.background_load = BackgroundLoad()
            self._nursery.start_soon(self._load, entry, load)
        with trio.move_on_after(MODEL_LOAD_WAIT_S):
            await load.done.wait()
        if load.error is not None:
            raise load.error
        if not load.done.is_set():
            name = entry.registered.record.manifest.name
            raise TransientError(f"{name} is still loading after {MODEL_LOAD_WAIT_S:.0f} s: retry later")

    async def _load(self, entry: ServedModel, load: BackgroundLoad) -> None:
        try:
            async with self._loaded_models.use(entry) as loaded:
                if isinstance(loaded, Evictable) and await loaded.is_evicted():
                    load.reloading = True
                    await self._loaded_models.reload(entry, loaded)
        except CyxError as error:
            load.error = error
        finally:
            entry.background_load = None
            load.done.set()

    def _session_failed(self, entry: ServedModel, error: CyxError) -> None:
        """Handle the failure of a session.

        A model that crashed is reloaded, and self-tested after repeated crashes. If its server is unreachable and no
        other session is open, the offer is withdrawn until the next refresh.
        """
        if isinstance(error, ExecutionFailed):
            entry.stale = True
            entry.failures += 1
            # An external server (size 0) needs no self-test, because retrying it costs the node nothing.
            if entry.failures == MODEL_FAILURES_MAX and entry.availability is not None and entry.availability.size:
                self._nursery.start_soon(self._self_test, entry, entry.availability)
        elif entry.users == 1:
            entry.withdraw(str(error))

    async def _self_test(self, entry: ServedModel, availability: AvailableModel) -> None:
        """Run a self-test to tell a broken model from a series of prompts that crash it."""
        try:
            async with self._loaded_models.use(entry) as loaded:
                await run_self_test(loaded, entry.registered.record.manifest.kind, availability.dimensions)
        except CyxError as error:
            entry.load_failure = (availability.stamp, trio.current_time(), str(error))
            entry.withdraw(str(error))
        entry.failures = 0

    # Background maintenance

    async def run(self) -> None:
        """Periodically refresh the registry and unload idle models, until cancelled."""
        while True:
            await trio.sleep(MODEL_POLL_INTERVAL_S)
            await self.refresh()
            await self.unload_idle()

    def set_paused(self, is_paused: bool) -> None:
        """Unload our models during a pause, also from Ollama, and preload models again after it."""
        if is_paused and not self._loaded_models.is_paused:
            self._seen.clear()
            self._nursery.start_soon(self.unload_idle)
        self._loaded_models.is_paused = is_paused

    async def unload_idle(self) -> None:
        """Unload the models that are idle, have changed or are no longer registered."""
        await self._loaded_models.unload_idle()

    async def close(self) -> None:
        """Unload everything."""
        await self._loaded_models.close()


@asynccontextmanager
async def open_registry(
    folders: Sequence[Path],
    sources: Mapping[ModelKind, ModelSource],
    *,
    budget: int,
    ahead: bool = False,
    slot: ModelSlot | None = None,
) -> AsyncIterator[ModelRegistry]:
    """Open a registry that is refreshed once before it is yielded, and then periodically."""
    registry: ModelRegistry | None = None
    try:
        async with trio.open_nursery() as nursery:
            registry = ModelRegistry(nursery, folders, sources, budget=budget, ahead=ahead, slot=slot)
            await registry.refresh()
            nursery.start_soon(registry.run)
            try:
                yield registry
            finally:
                nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        # Background tasks handle their own errors, so a single exception comes from the caller's block.
        if len(group.exceptions) == 1:
            raise group.exceptions[0] from None
        raise
    finally:
        if registry is not None:
            await registry.close()
