"""The dashboard over HTTP: its files, and the status that they show. A node, a gateway and `cyxnode dashboard` serve
the same routes.

The page loads nothing from elsewhere. Its content security policy allows only its own scripts and calls to this port,
so text from a peer that found its way into the page as markup could still do nothing.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache, partial
from pathlib import Path

import msgspec
from starlette.applications import Starlette
from starlette.datastructures import Headers
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Receive, Scope, Send

from ..common.http_server import HttpLimits
from ..protocol.callers import refusal_reason
from ..protocol.errors import CyxError, LocalError
from .home import HomeReader
from .limits import JOBS_SHOWN, JOBS_SHOWN_MAX

STATIC = Path(__file__).parent / "static"
STATUS_PATH = "/dashboard/status"
MEDIA_TYPES = {".css": "text/css", ".html": "text/html", ".js": "text/javascript"}
FILES = frozenset(f"/{path.name}" for path in STATIC.iterdir() if path.suffix in (".css", ".js"))
LIMITS = HttpLimits(connections=64, header_bytes=16 * 1024, idle_s=5.0, request_s=60.0, keep_alive=False)
POLICY = "; ".join(
    [
        "default-src 'none'",
        "connect-src 'self'",
        "img-src data:",
        "script-src 'self'",
        "style-src 'self'",
        "base-uri 'none'",
        "form-action 'none'",
        "frame-ancestors 'none'",
    ]
)
HEADERS = {
    "cache-control": "no-cache",
    "content-security-policy": POLICY,
    "referrer-policy": "no-referrer",
    "x-content-type-options": "nosniff",
}


async def index(_: Request) -> Response:
    return _file("index.html")


async def static_file(request: Request) -> Response:
    """Serve one of the scripts and style sheets in FILES."""
    return _file(request.scope["path"].removeprefix("/"))


def json_response(value: object) -> Response:
    return Response(msgspec.json.encode(value), headers=HEADERS, media_type="application/json")


def jobs_limit(request: Request) -> int:
    """Return the query parameter `limit`. Raises LocalError if it is not a number in range."""
    text = request.query_params.get("limit", str(JOBS_SHOWN))
    if not (text.isascii() and text.isdigit() and len(text) < 9 and 1 <= int(text) <= JOBS_SHOWN_MAX):
        raise LocalError(f"is {text[:20]!r}", field="limit", fix=f"give a number from 1 to {JOBS_SHOWN_MAX}")
    return int(text)


def dashboard_routes(reader: HomeReader) -> list[Route]:
    files = [Route(path, static_file) for path in FILES]
    return [Route("/", index), Route(STATUS_PATH, partial(_status, reader)), *files]


def loopback_app(routes: Sequence[Route]) -> ASGIApp:
    """Return an application that serves `routes` only to this machine's own programs and pages."""
    paths = ", ".join(route.path for route in routes if route.path not in FILES)

    async def not_found(*_: object) -> Response:
        return PlainTextResponse(f"not found; this port serves {paths}\n", 404)

    app = Starlette(routes=routes, exception_handlers={404: not_found, CyxError: _handle_error})

    async def guarded(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return await send({"type": "websocket.close"})
        headers = Headers(scope=scope)
        reason = refusal_reason(headers.get("host", ""), headers.get("origin", ""))
        handler = PlainTextResponse(f"{reason}\n", 403) if reason else app
        await handler(scope, receive, send)

    return guarded


async def _status(reader: HomeReader, request: Request) -> Response:
    return json_response(await reader.status(jobs_limit(request)))


async def _handle_error(_: Request, error: Exception) -> Response:
    return PlainTextResponse(f"{error}\n", 400 if isinstance(error, LocalError) else 503, headers=HEADERS)


def _file(name: str) -> Response:
    return Response(_read(name), headers=HEADERS, media_type=MEDIA_TYPES[Path(name).suffix])


@cache
def _read(name: str) -> bytes:
    return (STATIC / name).read_bytes()
