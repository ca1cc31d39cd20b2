"""`GET /metrics`: the gateway's counters since it started, in the Prometheus text format."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from starlette.responses import PlainTextResponse, Response

from ...client.cache import Cache
from ..routes.declaration import OwnerOnly, route
from .answers import ResponseHistory

Caches = Mapping[str, Cache[Any, Any]]
_OWNER = OwnerOnly(
    "may not read the metrics, because they cover the requests of all keys",
    "use the API key that the gateway printed when it started",
    needs_header=False,
)


@route("GET", "/metrics", media=("text/plain",), access=_OWNER)
async def metrics(answers: ResponseHistory, caches: Caches) -> Response:
    """Return the counters. They cover all API keys, so only an owner key may read them."""
    counters = {
        "answers_total": answers.count,
        "generated_tokens_total": answers.tokens,
        "spent_micro_cyx_total": answers.cost_micro_cyx,
    }
    for name, cache in caches.items():
        counters |= {f"{name}_cache_hits_total": cache.hits, f"{name}_cache_misses_total": cache.misses}
    samples = {f"cyxnode_gateway_{name}": value for name, value in counters.items()}
    lines = (f"# TYPE {name} counter\n{name} {value}\n" for name, value in samples.items())
    return PlainTextResponse("".join(lines), media_type="text/plain; version=0.0.4")
