"""Model registries for tests: records on disk, and a source that loads them in virtual time and counts the loads."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from cyxnode.extensions.serving.backends.placement import DEFAULT_PLACEMENT, ModelPlacement
from cyxnode.extensions.serving.models.record import ModelRecord, RegisteredModel, write_record
from cyxnode.extensions.serving.models.registry import ModelRegistry
from cyxnode.extensions.serving.models.sources import AvailableModel
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.language_model import ModelFiles, ModelManifest
from cyxnode.protocol.ports.compute import InferenceSession
from support.models.inference_models import ask
from support.serving.simulated_models import SimulatedInference

BACKEND = SimulatedInference("registry", seconds_per_token=1.0)


def gguf_record(name: str, **changes: Any) -> ModelRecord:
    """A model named so that its digest follows from its name."""
    manifest = ModelManifest(
        name=name,
        kind="gguf",
        digest=name.encode().ljust(32, b"."),
        tokenizer="model",
        quantisation="Q4_1",
        context_length=256,
    )
    fields: dict[str, Any] = {
        "manifest": manifest,
        "price": 2_000,
        "path": f"/{name}.gguf",
    }
    return ModelRecord(**(fields | changes))


def register_models(folder: Path, names: Iterable[str]) -> dict[str, bytes]:
    """Put models in a registry; their ids by name."""
    return {name: write_record(folder, gguf_record(name)).id for name in names}


class CountingSource:
    """Loads simulated models of `sizes` bytes. `down` holds the errors of models that are not there now."""

    def __init__(self, **sizes: int) -> None:
        self.sizes = sizes
        self.down: dict[str, CyxError] = {}
        self.broken: dict[str, CyxError] = {}
        """Errors of models that do not load."""
        self.crashes: dict[str, CyxError] = {}
        """Errors of models that load, and answer nobody."""
        self.stamps: dict[str, str] = {}
        self.loaded: list[str] = []
        """In memory now, in the order of loading."""
        self.loads: list[str] = []
        """All that were tried to be loaded."""
        self.prepared: list[str] = []
        self.most = 0
        """Most bytes that were in memory at once."""

    async def probe(self, registered: RegisteredModel) -> AvailableModel:
        await trio.lowlevel.checkpoint()
        name = registered.record.manifest.name
        if name in self.down:
            raise self.down[name]
        return AvailableModel(BACKEND.execution_class, self.sizes[name], self.stamps.get(name, ""))

    async def load(self, registered: RegisteredModel, placement: ModelPlacement = DEFAULT_PLACEMENT) -> CountingModel:
        name = registered.record.manifest.name
        self.loads.append(name)
        await trio.sleep(3.0)
        if name in self.broken:
            raise self.broken[name]
        self.loaded.append(name)
        self.most = max(self.most, sum(self.sizes[one] for one in self.loaded))
        return CountingModel(self, registered)


class CountingModel:
    """What a CountingSource has loaded."""

    def __init__(self, source: CountingSource, registered: RegisteredModel) -> None:
        self._source = source
        self._registered = registered
        self._name = registered.record.manifest.name

    def prepare(self) -> None:
        self._source.prepared.append(self._name)

    def session(self, task: InferTask) -> AbstractAsyncContextManager[InferenceSession]:
        return self._session(task)

    @asynccontextmanager
    async def _session(self, task: InferTask) -> AsyncIterator[InferenceSession]:
        if self._name in self._source.crashes:
            raise self._source.crashes[self._name]
        async with BACKEND.inference_session(ModelFiles(self._registered.record.manifest), task) as session:
            yield session

    async def free(self) -> None:
        await trio.sleep(1.0)
        self._source.loaded.remove(self._name)


def warm(registry: ModelRegistry) -> list[str]:
    """Names of the models that are offered and loaded."""
    return [offer.name for offer in registry.offers() if offer.warm]


def names(registry: ModelRegistry) -> list[str]:
    """Names of the models that are offered."""
    return [offer.name for offer in registry.offers()]


async def used(registry: ModelRegistry, model: bytes, seconds: float = 0.0) -> None:
    """Load the model and hold a session open for `seconds`."""
    async with registry.session(model, ask("Hello")):
        await trio.sleep(seconds)
