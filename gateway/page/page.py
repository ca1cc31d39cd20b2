"""The dashboard on the gateway's port. Any key but an owner key sees only its own jobs."""

from __future__ import annotations

from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response

from ...dashboard.bought import bought_row
from ...dashboard.earnings import now_ms
from ...dashboard.home import HomeReader
from ...dashboard.status import Status
from ...dashboard.web import HEADERS, index, jobs_limit, json_response
from ..jobs.looking import VisibleJobs


async def greet(request: Request) -> Response:
    """Serve the dashboard to a browser, and to other clients the health check text that Ollama's clients expect."""
    if "text/html" not in request.headers.get("accept", ""):
        return PlainTextResponse("Ollama is running")
    page = await index(request)
    # The attribute tells the app that this port has the gateway's routes. Without it, the app is read-only.
    body = bytes(page.body).replace(b"<html", b"<html data-gateway", 1)
    return Response(body, page.status_code, HEADERS, page.media_type)


async def status(reader: HomeReader, visible_jobs: VisibleJobs, request: Request) -> Response:
    """Return the dashboard's status report, restricted to what the request's API key may see."""
    name = visible_jobs.session.folder.name
    limit = jobs_limit(request)
    if visible_jobs.key.sees_all:
        return json_response(replace(await reader.status(limit), gateway=name))
    summaries = await visible_jobs.summaries()
    jobs = tuple(bought_row(summary, name) for summary in summaries[:limit])
    report = Status(at_ms=now_ms(), jobs=jobs, more_jobs=len(summaries) > limit, gateway=name)
    # Omit the network's problems, because they may name the owner's endpoints.
    return json_response(replace(reader.with_network(report, []), network=None))
