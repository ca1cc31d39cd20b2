"""Models of an OpenAI-compatible server."""

from __future__ import annotations

from msgspec import UNSET

from .....executor.limits import MODEL_POLL_TIMEOUT_S, SERVER_CONCURRENCY_DEFAULT
from .....protocol.causes import shortened
from .....protocol.errors import ExecutionFailed, LocalError
from .....protocol.language_model import ModelManifest
from .....protocol.limits.compute import CONTEXT_MAX, MODEL_SERVER_LOAD_S
from ...backends.ollama import is_ollama, open_ollama
from ...backends.placement import DEFAULT_PLACEMENT, ModelPlacement
from ...backends.reading import template_suffix
from ...backends.server import digest_of, models_at, open_server
from ..adding import ModelDraft, checked_record, context_length
from ..record import RegisteredModel
from ..sources import AvailableModel, ModelHandle
from .ollama import OllamaFeatures, OllamaLoaded, OllamaVram
from .remote import ServerLoaded


async def draft_server(name: str, url: str, price: int = 0, *, context: int | None = None) -> ModelDraft:
    """Build the draft of the server's model called `name`, or of its only model.

    Raises TransientError if the server does not answer.
    """
    context_lengths = await models_at(url)
    model = name if name in context_lengths else next(iter(context_lengths), "")
    if name not in context_lengths and len(context_lengths) != 1:
        fix = (
            f"use one of the server's model names: {shortened(', '.join(sorted(context_lengths)), 200)}"
            if context_lengths
            else "load a model in the server"
        )
        raise LocalError(
            f"the server has {len(context_lengths)} models, but none with this name", field="model", fix=fix
        )
    async with open_server(url, silence_max_s=MODEL_SERVER_LOAD_S) as backend:  # the server may load the model first
        dimensions = await backend.dimensions(model)
        suffix_tokens = await template_suffix(backend, model)
    manifest = ModelManifest(
        name=name,
        kind="server",
        digest=digest_of(model, suffix_tokens),
        tokenizer="model",
        quantisation="unknown",
        context_length=context_length(context, min(context_lengths[model], CONTEXT_MAX)),
    )
    return ModelDraft(
        checked_record(
            manifest,
            price,
            server=url,
            server_model=model,
            dimensions=dimensions,
            at_once=SERVER_CONCURRENCY_DEFAULT,
            extends_context=True if context is None and context_lengths[model] > manifest.context_length else UNSET,
        )
    )


class ServerSource:
    """Serves models through OpenAI-compatible servers, which manage their own memory."""

    def __init__(self) -> None:
        self._ollama_vram = OllamaVram()
        self._ollama_features = OllamaFeatures()

    async def probe(self, registered: RegisteredModel) -> AvailableModel:
        """Check that the server answers and still has the model, with the same chat template as when it was added."""
        name = registered.record.server_model
        server = registered.record.server
        digest = registered.record.manifest.digest
        async with open_server(server, silence_max_s=MODEL_POLL_TIMEOUT_S) as backend:
            contexts = await backend.models()
            if name not in contexts:
                raise ExecutionFailed(f"the model server at {server} no longer has {name}")
            if digest not in (digest_of(name), digest_of(name, await template_suffix(backend, name))):
                fix = "add it again"
                raise ExecutionFailed(f"the chat template of the model server's {name} has changed", fix=fix)
            features = await backend.features()
        warm = True
        vram_bytes = 0
        if await is_ollama(server):
            async with open_ollama(server, silence_max_s=MODEL_POLL_TIMEOUT_S) as ollama:
                warm = await ollama.in_memory(name) is not False
                features = await self._ollama_features.read(ollama, name)
                vram_bytes = await self._ollama_vram.read(ollama, registered)
        return AvailableModel(
            backend.execution_class,
            0,
            name,
            warm,
            registered.record.dimensions,
            image_tokens=0 if registered.record.dimensions else features.image_tokens,
            thinking=features.thinking,
            server_vram_bytes=vram_bytes,
            chat_context=min(contexts[name], CONTEXT_MAX) if registered.record.extends_context else 0,
        )

    async def load(self, registered: RegisteredModel, placement: ModelPlacement = DEFAULT_PLACEMENT) -> ModelHandle:
        """Return a handle for the model. An Ollama server is used through its native API; see `backends/ollama.py`."""
        if await is_ollama(registered.record.server):
            return OllamaLoaded(registered, None)
        async with open_server(registered.record.server) as backend:
            return ServerLoaded(registered, open_server, backend.execution_class)
