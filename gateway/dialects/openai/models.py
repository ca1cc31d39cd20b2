"""`GET /v1/models` and `GET /v1/models/NAME`, which Anthropic's clients read as well: each finds its own fields."""

from __future__ import annotations

from datetime import UTC, datetime

from starlette.requests import Request
from starlette.responses import Response

from ....client.asking import ModelProviders
from ....protocol.limits.compute import GENERATED_TOKEN_UNITS, PROMPT_TOKEN_UNITS
from ....protocol.limits.shared import MICRO
from ...routing.market import Market
from ..reply import written


async def list_models(market: Market, _: Request) -> Response:
    """List the models that live nodes serve (OpenAI API)."""
    cards = [_card(served, market.usd_per_cyx) for served in await market.models()]
    ends = {"first_id": cards[0]["id"], "last_id": cards[-1]["id"]} if cards else {"first_id": None, "last_id": None}
    return written({"object": "list", "data": cards, "has_more": False, **ends})


async def show_model(market: Market, request: Request) -> Response:
    """Get the details of a model (OpenAI API)."""
    return written(_card(await market.find(request.path_params["name"]), market.usd_per_cyx))


def _card(served: ModelProviders, usd_per_cyx: float) -> dict[str, object]:
    """`context_window` and `nodes` are fields of nobody else; `pricing`, in dollars a token, is one of OpenRouter's."""
    now = datetime.now(UTC)
    read, wrote = (served.cost(units * MICRO) / MICRO**2 for units in (PROMPT_TOKEN_UNITS, GENERATED_TOKEN_UNITS))
    prices = {"prompt": read, "completion": 0 if served.dimensions else wrote}
    pricing = {name: f"{cyx * usd_per_cyx:.12f}" for name, cyx in prices.items()}
    return {
        "id": served.name,
        "object": "model",
        "created": int(now.timestamp()),
        "owned_by": "cyxnode",
        "type": "model",
        "display_name": served.name,
        "created_at": now.isoformat(),
        "context_window": served.context,
        "nodes": len(served.nodes),
        **({"pricing": pricing} if usd_per_cyx else {}),
    }
