"""The dashboard over HTTP: its files, and the status that they show. A node, a gateway and `cyxnode dashboard` serve
the same routes. The page's files are public, and all that it shows needs a key.

The page loads nothing from elsewhere. Its content security policy allows only its own scripts and calls to this port,
so text from a peer that found its way into the page as markup could still do nothing.
"""

from __future__ import annotations

import re
import secrets
import time
from collections.abc import Collection, Mapping, Sequence
from functools import partial

import msgspec
import trio
from starlette.applications import Starlette
from starlette.datastructures import Headers
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Match, Route
from starlette.types import ASGIApp, Receive, Scope, Send

from ....common.http_server import HttpLimits
from ....protocol.callers import refusal_reason
from ....protocol.errors import CyxError, LocalError
from ..home import HomeReader
from ..key_file import KEY_FILE
from ..limits import JOBS_SHOWN, JOBS_SHOWN_MAX
from .bundle import Bundle, BundleError

BUNDLE = Bundle()
STATUS_PATH = "/dashboard/status"
ACCESS_PATH = "/dashboard/access"
ASSETS_PREFIX = "/assets/"
LICENSES_PATH = "/licenses.txt"
ASSET_NAME = re.compile(r"[\w-][\w.-]{0,200}\.(css|js)", re.ASCII)
MEDIA_TYPES = {".css": "text/css", ".html": "text/html", ".js": "text/javascript", ".txt": "text/plain"}
# Anyone may ask for the page, so this names no path and quotes no output of the build.
NOT_BUILT = "The web page is not built. To build it or see why, run: python -m cyxnode.node.status.page.bundle\n"
REBUILD_PAUSE_S = 30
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
# The name of an asset contains the hash of its content.
ASSET_HEADERS = HEADERS | {"cache-control": "max-age=31536000, immutable"}


class _Rebuilder:
    """Builds an outdated page when a browser asks for it. It pauses after a failure, which bounds the cost."""

    def __init__(self) -> None:
        self._lock = trio.Lock()
        self._retry_at = 0.0

    async def try_build(self) -> bool:
        async with self._lock:
            if time.monotonic() < self._retry_at:
                return False
            # Set beforehand, so that it also holds if the request is cancelled.
            self._retry_at = time.monotonic() + REBUILD_PAUSE_S
            try:
                await trio.to_thread.run_sync(BUNDLE.build, abandon_on_cancel=True)  # type: ignore[call-arg]
            except BundleError:
                self._retry_at = time.monotonic() + REBUILD_PAUSE_S
                return False
            self._retry_at = 0.0
            return True


_rebuilder = _Rebuilder()


def require_page() -> None:
    """Build the page if it is missing or outdated, which blocks for seconds. Raises LocalError if that fails."""
    try:
        BUNDLE.build()
    except BundleError as error:
        raise LocalError(" ".join(error.problem.split()), fix=error.fix) from error


async def index(_: Request) -> Response:
    if not (BUNDLE.is_current() or await _rebuilder.try_build()):
        return PlainTextResponse(NOT_BUILT, 503, headers=HEADERS)
    return _file("index.html", HEADERS)


async def asset(request: Request) -> Response:
    name = request.path_params["name"]
    if not ASSET_NAME.fullmatch(name):
        raise HTTPException(404)
    return _file(f"assets/{name}", ASSET_HEADERS)


async def licenses(_: Request) -> Response:
    return _file("licenses.txt", HEADERS)


ASSET_ROUTES = (Route(ASSETS_PREFIX + "{name}", asset), Route(LICENSES_PATH, licenses))
_PAGE_PATHS = ("/", ACCESS_PATH, *(route.path for route in ASSET_ROUTES))
_HAS_KEY = "cyxnode.has_key"  # in a request's scope


def is_page_file(path: str) -> bool:
    """Return whether a request path belongs to ASSET_ROUTES, which need no key."""
    return path.startswith(ASSETS_PREFIX) or path == LICENSES_PATH


def json_response(value: object) -> Response:
    return Response(msgspec.json.encode(value), headers=HEADERS, media_type="application/json")


def jobs_limit(request: Request) -> int:
    """Return the query parameter `limit`. Raises LocalError if it is not a number in range."""
    text = request.query_params.get("limit", str(JOBS_SHOWN))
    if not (text.isascii() and text.isdigit() and len(text) < 9 and 1 <= int(text) <= JOBS_SHOWN_MAX):
        raise LocalError(f"is {text[:20]!r}", field="limit", fix=f"give a number from 1 to {JOBS_SHOWN_MAX}")
    return int(text)


def dashboard_routes(reader: HomeReader) -> list[Route]:
    """Return the dashboard's routes, for `loopback_app`, which checks the key."""
    status = Route(STATUS_PATH, partial(_status, reader))
    return [Route("/", index), status, Route(ACCESS_PATH, _access), *ASSET_ROUTES]


def _has_key(headers: Headers, key: str) -> bool:
    secret = headers.get("authorization", "").removeprefix("Bearer ").strip()
    return bool(key) and secrets.compare_digest((secret or headers.get("x-api-key", "")).encode(), key.encode())


def loopback_app(routes: Sequence[Route], key: str, open_paths: Collection[str] = ()) -> ASGIApp:
    """Return an application that serves `routes` only to this machine's own programs and pages.

    Every route needs `key`, except the page's own and those of `open_paths`. An empty key admits nobody.
    """
    keyed_routes = [route for route in routes if route.path not in (*_PAGE_PATHS, *open_paths)]
    paths = ", ".join(route.path for route in routes if route not in ASSET_ROUTES)

    async def not_found(*_: object) -> Response:
        return PlainTextResponse(f"not found; this port serves {paths}\n", 404)

    app = Starlette(routes=routes, exception_handlers={404: not_found, CyxError: _handle_error})

    async def guarded(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return await send({"type": "websocket.close"})
        headers = Headers(scope=scope)
        reason = refusal_reason(headers.get("host", ""), headers.get("origin", ""))
        scope[_HAS_KEY] = _has_key(headers, key)
        handler: ASGIApp = app
        if reason:
            handler = PlainTextResponse(f"{reason}\n", 403)
        elif not scope[_HAS_KEY] and any(route.matches(scope)[0] is Match.FULL for route in keyed_routes):
            handler = PlainTextResponse(f"send the key in the file {KEY_FILE} as a bearer token\n", 401, HEADERS)
        await handler(scope, receive, send)

    return guarded


async def _access(request: Request) -> Response:
    return json_response({"is_valid": request.scope[_HAS_KEY]})


async def _status(reader: HomeReader, request: Request) -> Response:
    return json_response(await reader.status(jobs_limit(request)))


async def _handle_error(_: Request, error: Exception) -> Response:
    return PlainTextResponse(f"{error}\n", 400 if isinstance(error, LocalError) else 503, headers=HEADERS)


def _file(name: str, headers: Mapping[str, str]) -> Response:
    path = BUNDLE.folder / name
    try:
        return Response(path.read_bytes(), headers=headers, media_type=MEDIA_TYPES[path.suffix])
    except FileNotFoundError:
        raise HTTPException(404) from None
