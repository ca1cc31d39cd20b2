"""Models of an Ollama server."""

from __future__ import annotations

import re

import trio

from .....executor.device.local_servers import is_local
from .....executor.limits import MODEL_POLL_TIMEOUT_S, OLLAMA_CACHE_BYTES_PER_TOKEN, OLLAMA_UNLOAD_POLL_S
from .....protocol.errors import ExecutionFailed, LocalError
from .....protocol.language_model import ModelManifest
from .....protocol.limits.compute import MODEL_SERVER_LOAD_S
from ...backends.features import ModelFeatures
from ...backends.ollama import OllamaInference, num_ctx_of, open_ollama
from ...backends.placement import DEFAULT_PLACEMENT, ModelPlacement
from ..adding import ModelDraft, checked_record, context_length, known_quantisation
from ..record import RegisteredModel
from ..sources import AvailableModel, ModelHandle
from .remote import ServerLoaded


async def draft_ollama(name: str, server: str, model: str, price: int = 0, *, context: int | None = None) -> ModelDraft:
    """Build the draft of an Ollama server's model. Raises TransientError if the server does not answer."""
    if not re.fullmatch(r"https?://[^\s/]+/?", server):
        raise LocalError(f"{server[:80]!r} is not a URL", field="ollama", fix="write it like http://127.0.0.1:11434")
    async with open_ollama(server, silence_max_s=MODEL_POLL_TIMEOUT_S) as backend:
        digest = await backend.digest_of(model)
        quantisation, trained = await backend.model_details(model)
    if len(digest) != 32:
        fix = "serve it with Ollama: without a digest the model cannot be identified"
        raise LocalError(f"the server reports no digest for {model}", field="ollama", fix=fix)
    manifest = ModelManifest(
        name=name,
        kind="ollama",
        digest=digest,
        tokenizer="model",
        quantisation=known_quantisation(quantisation),
        context_length=context_length(context, trained),
    )
    return ModelDraft(checked_record(manifest, price, server=server, server_model=model))


class OllamaVram:
    """Remembers the VRAM of Ollama's models, which the server reports only while they are loaded."""

    def __init__(self) -> None:
        self._bytes_by_model = dict[bytes, int]()

    async def read(self, backend: OllamaInference, registered: RegisteredModel) -> int:
        """Return the VRAM of this machine that a model takes when loaded. It is an estimate until the first load."""
        record = registered.record
        if not is_local(record.server):
            return 0
        if (loaded_model := await backend.listed_model(record.server_model, loaded=True)) is not None:
            # Of a model that is partly on the GPU now, Ollama would offload all next time.
            self._bytes_by_model[registered.id] = loaded_model.size_vram and max(
                loaded_model.size, loaded_model.size_vram
            )
            return loaded_model.size_vram
        if registered.id not in self._bytes_by_model:
            stored_model = await backend.listed_model(record.server_model, loaded=False)
            cache_bytes = OLLAMA_CACHE_BYTES_PER_TOKEN * record.manifest.context_length
            self._bytes_by_model[registered.id] = cache_bytes + (stored_model.size if stored_model else 0)
        return self._bytes_by_model[registered.id]


class OllamaFeatures:
    """Remembers what Ollama's models can do, because the server reads a model's file each time that it is asked."""

    def __init__(self) -> None:
        self._features = dict[tuple[bytes, bytes], ModelFeatures]()

    async def read(self, backend: OllamaInference, name: str) -> ModelFeatures:
        """Return a model's features, asking again if the model or the server's version has changed."""
        key = backend.execution_class, await backend.digest_of(name)
        if key not in self._features:
            self._features[key] = await backend.features(name)
        return self._features[key]


class OllamaSource:
    """Serves models through Ollama, which loads and unloads them. They use none of the node's RAM budget."""

    def __init__(self) -> None:
        self._vram = OllamaVram()
        self._features = OllamaFeatures()

    async def probe(self, registered: RegisteredModel) -> AvailableModel:
        """Check that the server answers and has the model with the manifest's digest."""
        record = registered.record
        async with open_ollama(record.server, silence_max_s=MODEL_POLL_TIMEOUT_S) as backend:
            await _check_digest(backend, registered)
            features = await self._features.read(backend, record.server_model)
            warm = await backend.in_memory(record.server_model)
            vram_bytes = await self._vram.read(backend, registered)
            return AvailableModel(
                backend.execution_class,
                0,
                backend.execution_class.hex(),
                warm,
                image_tokens=features.image_tokens,
                thinking=features.thinking,
                server_vram_bytes=vram_bytes,
            )

    async def load(self, registered: RegisteredModel, placement: ModelPlacement = DEFAULT_PLACEMENT) -> ModelHandle:
        """Have the server load the model."""
        record = registered.record
        async with open_ollama(record.server) as backend:
            await _check_digest(backend, registered)
            loaded = OllamaLoaded(registered, backend.execution_class)
        await loaded.reload()
        return loaded


class OllamaLoaded(ServerLoaded):
    """A model of an Ollama server, which unloads it when it is idle or another one needs the memory."""

    def __init__(self, registered: RegisteredModel, execution_class: bytes | None) -> None:
        super().__init__(registered, open_ollama, execution_class)

    async def is_evicted(self) -> bool:
        """Return whether the server reports that it would have to load the model for the next prompt."""
        record = self._registered.record
        async with open_ollama(record.server) as backend:
            return await backend.in_memory(record.server_model, num_ctx_of(record.manifest)) is False

    async def evict(self) -> None:
        """Have the server unload the model, and wait briefly until its VRAM is free."""
        record = self._registered.record
        async with open_ollama(record.server, silence_max_s=MODEL_POLL_TIMEOUT_S) as backend:
            await backend.unload(record.server_model)
            with trio.move_on_after(MODEL_POLL_TIMEOUT_S):
                while await backend.in_memory(record.server_model):  # noqa: ASYNC110 -- the server sends no event
                    await trio.sleep(OLLAMA_UNLOAD_POLL_S)

    async def reload(self) -> None:
        """Have the server load the model, and wait until it has."""
        record = self._registered.record
        async with open_ollama(record.server, silence_max_s=MODEL_SERVER_LOAD_S) as backend:
            await backend.load(record.server_model, num_ctx_of(record.manifest), embeds=bool(record.dimensions))


async def _check_digest(backend: OllamaInference, registered: RegisteredModel) -> None:
    digest = await backend.digest_of(registered.record.server_model)
    if digest != registered.record.manifest.digest:
        name = registered.record.server_model
        raise ExecutionFailed(f"the model server's {name} is now a different model: its digest is {digest.hex()[:16]}")
