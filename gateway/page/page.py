"""The dashboard on the gateway's port. A key that does not see all gets only its own jobs."""

from __future__ import annotations

from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response

from ...dashboard.bought import bought_row
from ...dashboard.earnings import now_ms
from ...dashboard.home import HomeReader
from ...dashboard.status import Status
from ...dashboard.web import index, jobs_limit, json_response
from ..jobs.looking import Counter


async def greet(request: Request) -> Response:
    """The page for a browser, and otherwise what Ollama's clients look for."""
    if "text/html" not in request.headers.get("accept", ""):
        return PlainTextResponse("Ollama is running")
    return await index(request)


async def status(reader: HomeReader, counter: Counter, request: Request) -> Response:
    name = counter.session.folder.name
    limit = jobs_limit(request)
    if counter.key.sees_all:
        return json_response(replace(await reader.status(limit), gateway=name))
    own = await counter.summaries()
    jobs = tuple(bought_row(one, name) for one in own[:limit])
    found = Status(at_ms=now_ms(), jobs=jobs, more_jobs=len(own) > limit, gateway=name)
    # the network's problems may name the owner's endpoints
    return json_response(replace(reader.with_network(found, []), network=None))
