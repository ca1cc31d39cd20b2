"""Ollama's model information: `GET /api/tags`, `GET /api/ps`, `POST /api/show` and `GET /api/version`."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from ....executor.limits import MODEL_IDLE_MAX_S
from ....extensions.serving.router.providers import ModelProviders
from ....protocol.errors import LocalError
from ...routes.body import Body
from ...routes.declaration import JSON, route
from ...routing.market import Market
from ...routing.model_limits import capabilities
from ..reply import json_response

VERSION = "0.12.0"  # the Ollama release whose API the gateway implements


class ShowFields(msgspec.Struct):
    """A request for a model's details. Older clients send `name` instead of `model`."""

    model: str = ""
    name: str = ""


SHOW = Body(ShowFields, ignored={"options", "system", "template", "verbose"})


@route("GET", "/api/version", media=(JSON,), access="public")
async def version() -> Response:
    """Get the Ollama API version that the gateway reports."""
    return json_response({"version": VERSION})


@route("GET", "/api/tags", media=(JSON,))
async def tags(market: Market) -> Response:
    """List the models that live nodes serve (Ollama API)."""
    return json_response({"models": [_card(providers) for providers in await market.models()]})


@route("GET", "/api/ps", media=(JSON,))
async def running(market: Market) -> Response:
    """List the models that a node has loaded. `expires_at` is the latest time at which an idle one is unloaded."""
    warm = [providers for providers in await market.models() if any(offer.warm for offer in providers.nodes.values())]
    loaded = {"size_vram": 0, "expires_at": (datetime.now(UTC) + timedelta(seconds=MODEL_IDLE_MAX_S)).isoformat()}
    return json_response(
        {"models": [_card(providers) | loaded | {"context_length": providers.context} for providers in warm]}
    )


@route("POST", "/api/show", SHOW, media=(JSON,))
async def show(market: Market, request: Request) -> Response:
    """Get the details of a model (Ollama API)."""
    body = await SHOW.read(request)
    name = body.model or body.name
    if not name:
        raise LocalError("is missing", field="model", fix="give a model name")
    providers = await market.find(name)
    card = _card(providers)
    kind = _format_of(providers)
    model_info: dict[str, object] = {"general.architecture": kind}
    if providers.nodes:
        model_info[f"{kind}.context_length"] = providers.context
    if providers.dimensions:
        model_info[f"{kind}.embedding_length"] = providers.dimensions
    return json_response(
        {
            "details": card["details"],
            "model_info": model_info,
            "capabilities": card["capabilities"],
        }
    )


def _card(providers: ModelProviders) -> dict[str, object]:
    """Return a model's entry in Ollama's model list. The gateway does not know its size."""
    details: dict[str, object] = {
        "parent_model": "",
        "format": _format_of(providers),
        "family": "",
        "families": [],
        "parameter_size": "",
        "quantization_level": providers.offer.quantisation if providers.nodes else "",
    }
    name = providers.name
    digest = providers.model.hex()
    return {
        "name": name,
        "model": name,
        "modified_at": datetime.now(UTC).isoformat(),
        "size": 0,
        "digest": digest,
        "details": details,
        "capabilities": capabilities(providers),
    }


def _format_of(providers: ModelProviders) -> str:
    """Return a model's kind. One that no node has prepared yet will be converted to GGUF."""
    return providers.offer.kind if providers.nodes else "gguf"
