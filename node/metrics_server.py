"""Serves `/metrics`, `/health` (liveness, with any warning) and `/ready` for a node or a bootstrap node.

The server listens only on loopback, because the metrics reveal a node's earnings and peers. To reach it from other
machines, put an authenticating proxy in front.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route

from ..common.http_server import open_listeners, serve_asgi, url_of
from ..protocol.errors import LocalError
from ..protocol.hosts import is_loopback
from ..scheduler.wire.supervision import plain_nursery
from .metrics import Gauges
from .status.page.web import LIMITS, loopback_app

_ANY_PORT = ("127.0.0.1", 0)
_PROMETHEUS = "text/plain; version=0.0.4; charset=utf-8"


@asynccontextmanager
async def open_metrics(
    listen: tuple[str, int] | None, gauges: Gauges, extra_routes: Sequence[Route] = (), key: str = ""
) -> AsyncIterator[str]:
    """Serve the three monitoring paths and `extra_routes` while the context is open, and yield the URL.

    `extra_routes` need `key`. So does `/metrics`, unless the owner has opened a port for it with `listen`. Without
    `listen`, a free port is used if there is a key, and otherwise nothing is served and the URL is empty. Raises
    LocalError if the address is not loopback or cannot be bound.
    """
    if listen is None and not key:
        yield ""
        return
    open_paths = ["/health", "/ready", *(["/metrics"] if listen else [])]
    listen = listen or _ANY_PORT
    if not is_loopback(listen[0]):
        fix = "use 127.0.0.1, and a proxy with a password for other machines"
        raise LocalError(f"{listen[0]!r} is not loopback, and the port has no password", field="metrics", fix=fix)

    async def metrics(_: Request) -> Response:
        return Response(await gauges.text(), media_type=_PROMETHEUS)

    async def health(_: Request) -> Response:
        warning = gauges.health_warning()
        return PlainTextResponse(f"ok; warning: {warning}\n" if warning else "ok\n")

    async def ready(_: Request) -> Response:
        await gauges.refresh()
        cause = gauges.not_ready()
        return PlainTextResponse(f"not ready: {cause}\n", 503) if cause else PlainTextResponse("ready\n")

    routes = [Route("/metrics", metrics), Route("/health", health), Route("/ready", ready), *extra_routes]
    app = loopback_app(routes, key, open_paths)
    listeners = await open_listeners(*listen, field="metrics")
    async with plain_nursery() as nursery:
        nursery.start_soon(serve_asgi, app, listeners, LIMITS)
        yield url_of(listeners)
        nursery.cancel_scope.cancel()
