"""`GET /api/tags`, `GET /api/ps`, `POST /api/show`, `GET /api/version`: which models there are, as Ollama tells it."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from ....client.asking import ModelProviders
from ....executor.limits import MODEL_IDLE_MAX_S
from ....protocol.errors import LocalError
from ...routing.market import Market
from ..fields import Body
from ..reply import written

VERSION = "0.12.0"  # of Ollama, whose API this is


class ShowFields(msgspec.Struct):
    """Older clients call the model `name`."""

    model: str = ""
    name: str = ""


SHOW = Body(ShowFields, harmless={"options", "system", "template", "verbose"})


async def version(_: Market, __: Request) -> Response:
    """Get the Ollama API version that the gateway reports."""
    return written({"version": VERSION})


async def tags(market: Market, _: Request) -> Response:
    """List the models that live nodes serve (Ollama API)."""
    return written({"models": [_card(served) for served in await market.models()]})


async def running(market: Market, _: Request) -> Response:
    """List the models that a node has loaded. `expires_at` is the latest time at which an idle one is unloaded."""
    warm = [served for served in await market.models() if any(offer.warm for offer in served.nodes.values())]
    loaded = {"size_vram": 0, "expires_at": (datetime.now(UTC) + timedelta(seconds=MODEL_IDLE_MAX_S)).isoformat()}
    return written({"models": [_card(served) | loaded | {"context_length": served.context} for served in warm]})


async def show(market: Market, request: Request) -> Response:
    """Get the details of a model (Ollama API)."""
    asked = await SHOW.read(request)
    if not (name := asked.model or asked.name):
        raise LocalError("is missing", field="model", fix="give a model name")
    served = await market.find(name)
    card = _card(served)
    kind = served.offer.kind
    about = {"general.architecture": kind, f"{kind}.context_length": served.context}
    if served.dimensions:
        about[f"{kind}.embedding_length"] = served.dimensions
    return written(
        {
            "details": card["details"],
            "model_info": about,
            "capabilities": ["embedding"] if served.dimensions else ["completion", "tools"],
        }
    )


def _card(served: ModelProviders) -> dict[str, object]:
    """Sizes are not known here."""
    offer = served.offer
    details: dict[str, object] = {
        "parent_model": "",
        "format": offer.kind,
        "family": "",
        "families": [],
        "parameter_size": "",
        "quantization_level": offer.quantisation,
    }
    name = served.name
    digest = served.model.hex()
    return {"name": name, "model": name, "modified_at": _now(), "size": 0, "digest": digest, "details": details}


def _now() -> str:
    return datetime.now(UTC).isoformat()
