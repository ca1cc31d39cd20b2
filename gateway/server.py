"""The gateway's port."""

from __future__ import annotations

from typing import Any

import trio
from starlette.types import ASGIApp

from ..common.http_server import HttpLimits, open_listeners, serve_asgi, url_of
from .limits import ANSWER_TAKEN_S

KEPT_ALIVE_S = 60


async def serve_app(app: ASGIApp, host: str, port: int, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
    """Serve until cancelled; started with the URL. Raises LocalError when the port cannot be bound."""
    listeners = await open_listeners(host, port, field="listen")
    task_status.started(url_of(listeners))
    await serve_asgi(app, listeners, HttpLimits(idle_s=KEPT_ALIVE_S, send_s=ANSWER_TAKEN_S))
