"""`GET /metrics`: what the gateway has done since its start, as Prometheus reads it."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response

from ...client.cache import Cache
from ..auth.keys import Key
from ..refusals import Refused
from .answers import Answers


async def metrics(answers: Answers, caches: Mapping[str, Cache[Any, Any]], request: Request) -> Response:
    """For who sees all."""
    key: Key = request.scope["key"]
    if not key.sees_all:
        raise Refused(403, "tells what all keys have asked", field="api_key", fix="use that which the gateway printed")
    figures = {
        "answers_total": answers.count,
        "generated_tokens_total": answers.tokens,
        "spent_micro_cyx_total": answers.cost_micro_cyx,
    }
    for name, cache in caches.items():
        figures |= {f"{name}_cache_hits_total": cache.hits, f"{name}_cache_misses_total": cache.misses}
    told = {f"cyxnode_gateway_{name}": value for name, value in figures.items()}
    lines = (f"# TYPE {name} counter\n{name} {value}\n" for name, value in told.items())
    return PlainTextResponse("".join(lines), media_type="text/plain; version=0.0.4")
