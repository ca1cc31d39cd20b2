"""Restricts the group's controls to the home's own key."""

from __future__ import annotations

from dataclasses import dataclass

from starlette.types import ASGIApp, Receive, Scope, Send

from ..refusals import Refused
from .gate import ErrorResponder, presented_key

OWNER_PREFIX = "/v1/group"


def is_owner(scope: Scope) -> bool:
    """Return whether the request itself carries an owner key."""
    key = presented_key(scope)
    return key is not None and key.sees_all


@dataclass(frozen=True, slots=True)
class OwnerMiddleware:
    """ASGI middleware that refuses all paths under OWNER_PREFIX to anyone but the owner.

    `scope['key']` does not decide, because with `--no-key` every local page acts with a key that sees all. The
    middleware is inside the application, so a batch's internal requests pass through it too.
    """

    app: ASGIApp
    error_response: ErrorResponder

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        app = self.app
        if scope["type"] == "http" and scope["path"].startswith(OWNER_PREFIX) and not is_owner(scope):
            fix = "use the link or the key that `cyxnode studio` or `cyxnode gateway` prints"
            app = self.error_response(
                scope["path"], Refused(403, "is not this home's own key", field="api_key", fix=fix)
            )
        await app(scope, receive, send)
