"""The dashboard on the gateway's port. Any key but an owner key sees only its own jobs."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Meta, Struct
from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response

from ...common.records import known_damage
from ...node.status.bought import bought_row
from ...node.status.diagnosis import outages
from ...node.status.earnings import now_ms
from ...node.status.home import HomeReader
from ...node.status.limits import JOBS_SHOWN, JOBS_SHOWN_MAX
from ...node.status.page.web import (
    ASSETS_PREFIX,
    HEADERS,
    LICENSES_PATH,
    STATUS_PATH,
    asset,
    index,
    licenses,
)
from ...node.status.status import Status
from ...protocol.problems import Problem, fixes_by_text
from ..routes.declaration import route
from ..runs.catalogue import Catalogue
from ..studio.setup.home_setup import HomeSetup

DAMAGE_NOTES_MAX = 5


class StatusQuery(Struct, kw_only=True):
    limit: Annotated[int, Meta(ge=1, le=JOBS_SHOWN_MAX)] = JOBS_SHOWN


@route("GET", "/", media=("text/html", "text/plain"), access="public")
async def greet(request: Request) -> Response:
    """Serve the dashboard to a browser, and to other clients the health check text that Ollama's clients expect."""
    if "text/html" not in request.headers.get("accept", ""):
        return PlainTextResponse("Ollama is running")
    page = await index(request)
    # The attribute tells the app that this port has the gateway's routes. Without it, the app is read-only.
    body = bytes(page.body).replace(b"<html", b"<html data-gateway", 1)
    return Response(body, page.status_code, HEADERS, page.media_type)


@route("GET", ASSETS_PREFIX + "{name}", media=("text/css", "text/javascript"), access="public")
async def show_asset(request: Request) -> Response:
    """Get a script or a style sheet of the page."""
    return await asset(request)


@route("GET", LICENSES_PATH, media=("text/plain",), access="public")
async def show_licenses(request: Request) -> Response:
    """Get the licenses of the libraries in the page."""
    return await licenses(request)


@route("GET", STATUS_PATH, headers=HEADERS)
async def status(reader: HomeReader, catalogue: Catalogue, setup: HomeSetup | None, query: StatusQuery) -> Status:
    """Return the dashboard's status report, restricted to what the request's API key may see."""
    session = catalogue.session
    runs = catalogue.runs
    name = session.folder.name
    limit = query.limit
    if runs.key.sees_all:
        report = await reader.status(limit)
        if setup is not None and setup.check_sharing_stopped():
            report = _without_node_outage(report, is_fresh=reader.network is not None and reader.network.is_fresh)
        damage = known_damage(session.folder) | known_damage(runs.keys.folder)
        return _with_damage(replace(report, gateway=name), list(damage.values()))
    damage = known_damage(runs.folder)
    fix = "delete it, or ask the gateway's owner to restore it"
    summaries = await session.summaries(limit + 1, catalogue.visible())
    jobs = tuple(bought_row(summary, name) for summary in summaries[:limit])
    report = Status(at_ms=now_ms(), jobs=jobs, more_jobs=len(summaries) > limit, gateway=name)
    report = _with_damage(report, [Problem.with_fix(path.stem, fix) for path in damage])
    # Omit the network's problems, because they may name the owner's endpoints.
    return replace(reader.with_network(report, []), network=None)


def _without_node_outage(report: Status, *, is_fresh: bool) -> Status:
    """Return the report of a home whose owner has stopped its default node on purpose."""
    others = [identity for identity in report.identities if identity.name != "node"]
    identities = tuple(
        replace(identity, findings=tuple(finding for finding in identity.findings if finding.code != "not_running"))
        if identity.name == "node"
        else identity
        for identity in report.identities
    )
    headlines = outages(others, report.network.problems if report.network else ())
    return replace(report, identities=identities, outages=headlines, live=is_fresh and not headlines)


def _with_damage(report: Status, damage: list[Problem]) -> Status:
    notes = [problem.after("A stored record is damaged") for problem in damage[:DAMAGE_NOTES_MAX]]
    if len(damage) > DAMAGE_NOTES_MAX:
        notes.append(Problem(f"In all, {len(damage)} stored records are damaged."))
    return replace(report, notes=(*report.notes, *(note.text for note in notes)), fixes=fixes_by_text(notes) or UNSET)
