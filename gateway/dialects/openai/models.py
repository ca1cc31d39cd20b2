"""`GET /v1/models` and `GET /v1/models/NAME`. Responses have the fields of both OpenAI's and Anthropic's APIs."""

from __future__ import annotations

from datetime import UTC, datetime

from starlette.requests import Request
from starlette.responses import Response

from ....extensions.serving.router.providers import ModelProviders
from ....protocol.limits.compute import GENERATED_TOKEN_UNITS, PROMPT_TOKEN_UNITS
from ....protocol.limits.shared import MICRO
from ...routes.declaration import JSON, route
from ...routing.market import Market
from ...routing.model_limits import capabilities
from ..reply import json_response

_CAPABILITIES = {
    "embeddings": "embedding",
    "image_input": "vision",
    "structured_outputs": "completion",
    "thinking": "thinking",
    "tools": "tools",
}
"""The keys of a model's `capabilities`, which follow Anthropic's format, and Ollama's term for each."""


@route("GET", "/v1/models", media=(JSON,))
async def list_models(market: Market) -> Response:
    """List the models that live nodes serve (OpenAI API).

    Each has its `capabilities`. The key's own adapters are listed too, without a context length or a price until a node
    has prepared them.
    """
    cards = [_card(providers, market.usd_per_cyx) for providers in await market.models()]
    cursors = {"first_id": cards[0]["id"], "last_id": cards[-1]["id"]} if cards else {"first_id": None, "last_id": None}
    return json_response({"object": "list", "data": cards, "has_more": False, **cursors})


@route("GET", "/v1/models/{name:path}", media=(JSON,))
async def show_model(market: Market, request: Request) -> Response:
    """Get the details of a model (OpenAI API)."""
    return json_response(_card(await market.find(request.path_params["name"]), market.usd_per_cyx))


def _card(providers: ModelProviders, usd_per_cyx: float) -> dict[str, object]:
    """Return a model's entry in the model list.

    `context_window`, `quantisation` and `nodes` are our own. `pricing` is OpenRouter's, in US dollars per token.
    """
    now = datetime.now(UTC)
    context = providers.context if providers.nodes else None
    return {
        "id": providers.name,
        "object": "model",
        "created": int(now.timestamp()),
        "owned_by": "cyxnode",
        "type": "model",
        "display_name": providers.name,
        "created_at": now.isoformat(),
        "context_window": context,
        "max_input_tokens": context,
        "max_tokens": None if providers.dimensions else context,
        "capabilities": {key: {"supported": term in capabilities(providers)} for key, term in _CAPABILITIES.items()},
        "quantisation": providers.offer.quantisation if providers.nodes else None,
        "nodes": len(providers.nodes),
        **({"pricing": _pricing(providers, usd_per_cyx)} if usd_per_cyx and providers.nodes else {}),
    }


def _pricing(providers: ModelProviders, usd_per_cyx: float) -> dict[str, str]:
    input_price, output_price = (
        providers.cost(units * MICRO) / MICRO**2 for units in (PROMPT_TOKEN_UNITS, GENERATED_TOKEN_UNITS)
    )
    prices = {"prompt": input_price, "completion": 0 if providers.dimensions else output_price}
    return {name: f"{cyx * usd_per_cyx:.12f}" for name, cyx in prices.items()}
