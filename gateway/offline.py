"""Refuses orders and decisions about jobs while a studio has not joined its network."""

from __future__ import annotations

import re
from dataclasses import dataclass

from starlette.types import ASGIApp, Receive, Scope, Send

from .auth.gate import ErrorResponder
from .refusals import Refused

_JOB_CHANGES = re.compile(r"POST /v1/(jobs|runs|batches|fine_tuning|studio/quotes|.*/(cancel|accept|retry)$)")


@dataclass(frozen=True, slots=True)
class OfflineMiddleware:
    """ASGI middleware for the requests that would be accepted at first, and then fail in the background."""

    app: ASGIApp
    message: str
    error_response: ErrorResponder

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        is_refused = scope["type"] == "http" and _JOB_CHANGES.match(f"{scope['method']} {scope['path']}")
        app = self.error_response(scope["path"], Refused(503, self.message)) if is_refused else self.app
        await app(scope, receive, send)
