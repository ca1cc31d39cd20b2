"""Models of a server that speaks OpenAI's API."""

from __future__ import annotations

from ....protocol.causes import shortened
from ....protocol.errors import ExecutionFailed, LocalError
from ....protocol.limits.compute import CONTEXT_MAX, MODEL_SERVER_LOAD_S
from ...backends.ollama import is_ollama, open_ollama
from ...backends.reading import framing_of
from ...backends.server import digest_of, models_at, open_server
from ...limits import (
    MODEL_LOOK_PATIENCE_S,
    SERVER_AT_ONCE,
)
from ...text.model import ModelManifest
from ..adding import ModelDraft, checked_record, context_length
from ..record import RegisteredModel
from ..sources import AvailableModel, ModelHandle
from .ollama import OllamaLoaded
from .remote import ServerLoaded


async def draft_server(name: str, url: str, price: int = 0, *, context: int | None = None) -> ModelDraft:
    """The model of a server that speaks OpenAI's API: its only one, or the one of this name. Raises TransientError when
    the server does not answer."""
    found = await models_at(url)
    model = name if name in found else next(iter(found), "")
    if name not in found and len(found) != 1:
        fix = (
            f"use one of the server's model names: {shortened(', '.join(sorted(found)), 200)}"
            if found
            else "load a model in the server"
        )
        raise LocalError(f"the server has {len(found)} models, but none with this name", field="model", fix=fix)
    async with open_server(url, silence_max_s=MODEL_SERVER_LOAD_S) as backend:  # which may load the model first
        dimensions = await backend.dimensions(model)
        framing = await framing_of(backend, model)
    manifest = ModelManifest(
        name=name,
        kind="server",
        digest=digest_of(model, framing),
        tokenizer="model",
        quantisation="unknown",
        context_length=context_length(context, min(found[model], CONTEXT_MAX)),
    )
    return ModelDraft(
        checked_record(manifest, price, server=url, server_model=model, dimensions=dimensions, at_once=SERVER_AT_ONCE)
    )


class ServerSource:
    """Models of servers that speak OpenAI's API. What they do to have them ready is their business."""

    async def look(self, registered: RegisteredModel) -> AvailableModel:
        """The server answers, and has a model of this name, which reads dialogues as it did when it was added."""
        name = registered.record.server_model
        server = registered.record.server
        digest = registered.record.manifest.digest
        async with open_server(server, silence_max_s=MODEL_LOOK_PATIENCE_S) as backend:
            if name not in await backend.models():
                raise ExecutionFailed(f"the model server at {server} no longer has {name}")
            if digest not in (digest_of(name), digest_of(name, await framing_of(backend, name))):
                fix = "add it again"
                raise ExecutionFailed(f"the chat template of the model server's {name} has changed (fix: {fix})")
        warm = True
        if await is_ollama(server):
            async with open_ollama(server, silence_max_s=MODEL_LOOK_PATIENCE_S) as ollama:
                warm = await ollama.in_memory(name) is not False
        return AvailableModel(backend.execution_class, 0, name, warm, registered.record.dimensions)

    async def load(self, registered: RegisteredModel) -> ModelHandle:
        """The server has it. An Ollama is served through its native API: see `backends/ollama.py`."""
        if await is_ollama(registered.record.server):
            return OllamaLoaded(registered, None)
        async with open_server(registered.record.server) as backend:
            return ServerLoaded(registered, open_server, backend.execution_class)
