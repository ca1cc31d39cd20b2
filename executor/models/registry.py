"""The models that a node serves: those that are registered and can run now, loaded and unloaded on demand.

1. An offer stands while the last look found its model. A file that has gone or a model server that is down withdraws
   it, in words; it comes back by itself. The folder is read again at each look, so it may change under a running node.
2. Loaded models share one budget of memory (loaded.py). A model that could not fit alone is never offered.
3. What failed to load is not tried again before its files change or MODEL_RETRY_S has passed. The same goes for what
   failed in several sessions in a row, unless it can answer a prompt of our own: theirs may have been made to break it.
4. A registry that works `ahead` loads each newly offered model while there is memory beside the others: the first
   answer, too, shall begin soon.
5. Speeds are measured in sessions, in tokens over the time that generating them took.
6. A load outlives the session that started it, so a model that takes minutes is there for a later one.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

import structlog
import trio

from ...protocol.causes import shortened
from ...protocol.errors import CyxError, ExecutionFailed, TransientError
from ...protocol.inference import InferTask, ModelKind
from ...protocol.limits.compute import MODELS_OFFERED_MAX
from ...protocol.limits.conversation import MODEL_LOAD_WAIT_S
from ...protocol.messages.presence import ModelOffer
from ...protocol.ports.compute import InferenceSession
from ..limits import MODEL_FAILURES_MAX, MODEL_LOOK_S, MODEL_RETRY_S
from ..text.model import check_task
from .loaded import LoadedModels
from .proof import prove
from .record import UnreadableRecord, read_registry, short_id
from .served import BackgroundLoad, ServedModel
from .session import MeasuredSession, Speed
from .sources import AvailableModel, Evictable, ModelHandle, ModelSource

log = structlog.get_logger()


class ModelRegistry:
    """Serves the models of some folders. Get one from `open_registry`."""

    def __init__(
        self,
        nursery: trio.Nursery,
        folders: Sequence[Path],
        sources: Mapping[ModelKind, ModelSource],
        *,
        budget: int,
        ahead: bool = False,
    ) -> None:
        """`budget`: bytes for all loaded models."""
        self._ahead = ahead
        self._seen = set[bytes]()
        self._turn = trio.Lock()
        self._nursery = nursery
        self._folders = tuple(folders)
        self._sources = sources
        self._room = LoadedModels(sources, budget)
        self._served: dict[bytes, ServedModel] = {}
        self._faults: tuple[UnreadableRecord, ...] = ()

    # what is served -------------------------------------------------------------------------------------------------

    @property
    def served(self) -> tuple[ServedModel, ...]:
        """Every model of the registry, by name, with or without an offer."""
        return tuple(self._served.values())

    @property
    def faults(self) -> tuple[UnreadableRecord, ...]:
        """Files of the registry that are no records."""
        return self._faults

    def offers(self) -> tuple[ModelOffer, ...]:
        """What is served right now, by name."""
        offers = (one.offer() for one in self._served.values())
        return tuple(offer for offer in offers if offer is not None)[:MODELS_OFFERED_MAX]

    def why_not(self, served: ServedModel) -> str:
        """Why a model has no offer; empty when it has one."""
        if not served.reason and all(offer.model != served.registered.id for offer in self.offers()):
            return f"a node offers {MODELS_OFFERED_MAX} models at most, the first by name"
        return served.reason

    async def look(self) -> None:
        """See what there is now. Never raises for what it finds."""
        # some small files: about a millisecond
        registered, faults = read_registry(self._folders)
        for fault in set(faults) - set(self._faults):
            log.warning("model_record_unusable", path=str(fault.path), cause=fault.reason)
        self._faults = faults
        before = self._served
        self._served = {}
        for one in registered:
            served = before.pop(one.id) if one.id in before else ServedModel(one, Speed(one.record))
            served.registered = one
            self._served[one.id] = served
        for gone in before.values():
            gone.gone = gone.stale = True
            gone.withdraw("it is no longer in the local model registry")
        async with trio.open_nursery() as nursery:
            for served in tuple(self._served.values()):
                nursery.start_soon(self._look_at, served)
        if self._ahead:
            self._nursery.start_soon(self._load_ahead)

    async def _look_at(self, served: ServedModel) -> None:
        source = self._sources.get(served.registered.record.manifest.kind)
        try:
            if source is None:
                raise ExecutionFailed("this node has no backend for it")
            found = await source.look(served.registered)
            self._room.check(found.size)
        except CyxError as error:
            served.withdraw(str(error))
            return
        if served.found is not None and served.found.stamp != found.stamp:
            served.stale = served.loaded is not None
        served.found = found
        if served.failed is not None and not self._retried(served.failed, found):
            served.withdraw(served.failed[2])
        elif served.reason:
            log.info("model_offered", model=served.registered.record.manifest.name, model_id=served.registered.short_id)
            served.reason = ""

    async def _load_ahead(self) -> None:
        """Load what is offered for the first time, one after another, unless another would have to go for it."""
        async with self._turn:
            for model, served in tuple(self._served.items()):
                if model in self._seen or served.reason or served.found is None:
                    continue
                self._seen.add(model)
                if served.loaded is None and self._room.is_free_for(served.found.size):
                    await self._warm_up(served)

    def _retried(self, failed: tuple[str, float, str], found: AvailableModel) -> bool:
        stamp, since_s, _ = failed
        return stamp != found.stamp or trio.current_time() - since_s >= MODEL_RETRY_S

    # sessions -------------------------------------------------------------------------------------------------------

    def prepare(self, model: bytes) -> None:
        """Load a model in the background, unless it is loaded. Never waits."""
        served = self._served.get(model)
        if served is not None and not served.reason and not served.loading.locked():
            self._nursery.start_soon(self._warm_up, served)

    async def _warm_up(self, served: ServedModel) -> None:
        try:
            async with self._room.held(served) as loaded:
                loaded.prepare()
        except CyxError as error:
            log.warning("model_not_loaded", model=served.registered.record.manifest.name, cause=str(error))

    @asynccontextmanager
    async def session(self, model: bytes, task: InferTask) -> AsyncIterator[InferenceSession]:
        """A session for a task with the model of this id, once it is loaded.

        Entering raises ExecutionFailed when it is not served here, or does not load; LocalError when the task cannot be
        one of this model; TransientError when a model server does not answer, or the model is still loading.
        """
        check_task(task)
        served = self._served.get(model)
        if served is None:
            raise ExecutionFailed(f"this node does not serve the model {short_id(model)}")
        name = served.registered.record.manifest.name
        if served.reason or served.found is None:
            raise ExecutionFailed(shortened(f"{name} is currently unavailable: {served.reason}", 400))
        async with self._held(served) as loaded, AsyncExitStack() as stack:
            try:
                session = await stack.enter_async_context(loaded.session(task))
            except (ExecutionFailed, TransientError) as error:
                self._session_failed(served, error)
                raise
            before = served.failures
            try:
                yield MeasuredSession(session, served.speed, lambda error: self._session_failed(served, error))
            finally:
                served.failures = served.failures if served.failures > before else 0

    @asynccontextmanager
    async def _held(self, served: ServedModel) -> AsyncIterator[ModelHandle]:
        """The model, once it is loaded. Ollama unloads models by itself, so it is asked before every session."""
        served.users += 1  # or another load could evict it before this task runs again
        try:
            if served.loaded is None or isinstance(served.loaded, Evictable):
                await self._await_load(served)
        finally:
            served.users -= 1
        async with self._room.held(served) as loaded:
            yield loaded

    async def _await_load(self, served: ServedModel) -> None:
        if (load := served.background_load) is None:
            load = served.background_load = BackgroundLoad()
            self._nursery.start_soon(self._load, served, load)
        with trio.move_on_after(MODEL_LOAD_WAIT_S):
            await load.done.wait()
        if load.error is not None:
            raise load.error
        if not load.done.is_set():
            name = served.registered.record.manifest.name
            raise TransientError(f"{name} is still loading after {MODEL_LOAD_WAIT_S:.0f} s: retry later")

    async def _load(self, served: ServedModel, load: BackgroundLoad) -> None:
        try:
            async with self._room.held(served) as loaded:
                if isinstance(loaded, Evictable) and await loaded.is_evicted():
                    load.reloading = True
                    await loaded.reload()
                    served.found = served.found and replace(served.found, warm=True)
        except CyxError as error:
            load.error = error
        finally:
            served.background_load = None
            load.done.set()

    def _session_failed(self, served: ServedModel, error: CyxError) -> None:
        """A server that answers nobody has no offer until the next look; what died is loaded anew, but not again and
        again."""
        if isinstance(error, ExecutionFailed):
            served.stale = True
            served.failures += 1
            # to ask a server once more costs nothing here
            if served.failures == MODEL_FAILURES_MAX and served.found is not None and served.found.size:
                self._nursery.start_soon(self._try, served, served.found)
        elif served.users == 1:
            served.withdraw(str(error))

    async def _try(self, served: ServedModel, found: AvailableModel) -> None:
        """See whether a model is broken, or prompts that break it came one after another."""
        try:
            async with self._room.held(served) as loaded:
                await prove(loaded, served.registered.record.manifest.kind, found.dimensions)
        except CyxError as error:
            served.failed = (found.stamp, trio.current_time(), str(error))
            served.withdraw(str(error))
        served.failures = 0

    # time -----------------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Look again and again, and unload what is idle, until cancelled."""
        while True:
            await trio.sleep(MODEL_LOOK_S)
            await self.look()
            await self.unload_idle()

    async def unload_idle(self) -> None:
        """Unload what nobody has used for long, and what is not in the registry any more or has changed."""
        await self._room.unload_idle()

    async def close(self) -> None:
        """Unload everything."""
        await self._room.close()


@asynccontextmanager
async def open_registry(
    folders: Sequence[Path],
    sources: Mapping[ModelKind, ModelSource],
    *,
    budget: int,
    ahead: bool = False,
) -> AsyncIterator[ModelRegistry]:
    """A registry that has been looked at once, and is from then on while the context is open."""
    registry: ModelRegistry | None = None
    try:
        async with trio.open_nursery() as nursery:
            registry = ModelRegistry(nursery, folders, sources, budget=budget, ahead=ahead)
            await registry.look()
            nursery.start_soon(registry.run)
            try:
                yield registry
            finally:
                nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        # background tasks handle their errors: what is alone in the group was raised in the caller's block
        if len(group.exceptions) == 1:
            raise group.exceptions[0] from None
        raise
    finally:
        if registry is not None:
            await registry.close()
