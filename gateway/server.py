"""The gateway's HTTP server."""

from __future__ import annotations

from typing import Any

import trio
from starlette.types import ASGIApp

from ..common.http_server import HttpLimits, open_listeners, serve_asgi, url_of
from .limits import SEND_TIMEOUT_S

KEEPALIVE_TIMEOUT_S = 60
LIMITS = HttpLimits(idle_s=KEEPALIVE_TIMEOUT_S, send_s=SEND_TIMEOUT_S)


async def serve_app(app: ASGIApp, host: str, port: int, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
    """Serve `app` until cancelled, reporting its URL to `task_status`.

    Raises LocalError if the port cannot be bound.
    """
    listeners = await open_listeners(host, port, field="listen")
    task_status.started(url_of(listeners))
    await serve_asgi(app, listeners, LIMITS)
