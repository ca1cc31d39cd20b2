"""Checks the origin, API key and rate limit of each request before its body is read."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field
from urllib.parse import unquote

import trio
from starlette.datastructures import Headers
from starlette.types import ASGIApp, Receive, Scope, Send

from ...client.cache import Cache
from ...node.status.page.web import is_page_file
from ...protocol.callers import refusal_reason
from ..limits import GATEWAY_REQUESTS_MAX, KEY_CACHE_TTL_S, KEYS_MAX
from ..refusals import Refused
from .keys import Key, Keys, digest_of
from .tickets import TICKETS_PATH, Tickets

ANONYMOUS_KEY = Key(name="", digest="", sees_all=True)  # stands in for the key where none is required
ErrorResponder = Callable[[str, Refused], ASGIApp]  # builds the error response for a path


def presented_key(scope: Scope) -> Key | None:
    """Return the valid API key in the request's headers, even if the path requires none."""
    key: Key | None = scope.get("presented_key")
    return key


def is_owner(scope: Scope) -> bool:
    """Return whether the request itself carries an owner key."""
    key = presented_key(scope)
    return key is not None and key.sees_all


@dataclass(slots=True)
class AuthMiddleware:
    """ASGI middleware that authenticates requests and puts their API key in `scope['key']`.

    The paths in `public_paths` need no key, and with `open` no path does. `local` means that only this machine can
    reach the port, and restricts access to its own programs and web pages.
    """

    app: ASGIApp
    keys: Keys
    error_response: ErrorResponder
    public_paths: Collection[str] = ()
    local: bool = True
    open: bool = False
    tickets: Tickets = field(default_factory=Tickets)
    sessions: Cache[str, Key] = field(default_factory=lambda: Cache(KEYS_MAX, KEY_CACHE_TTL_S))  # by digest
    _buckets: dict[str, tuple[float, float]] = field(default_factory=dict)
    """Token buckets by key digest: the number of requests still allowed, and when that was computed."""
    _active_requests: int = 0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        app: Callable[[Scope, Receive, Send], Awaitable[None]] = self.app
        if scope["type"] != "http":
            return await app(scope, receive, send) if scope["type"] == "lifespan" else None
        self._active_requests += 1
        try:
            try:
                scope["key"] = self._authenticate(scope)
            except Refused as error:
                app = self.error_response(scope["path"], error)
            await app(scope, receive, send)
        finally:
            self._active_requests -= 1

    def _authenticate(self, scope: Scope) -> Key:
        path = scope["path"]
        headers = Headers(scope=scope)
        if self.local and (reason := refusal_reason(headers.get("host", ""), headers.get("origin", ""))):
            raise Refused(403, reason)
        if self._active_requests > GATEWAY_REQUESTS_MAX:
            raise Refused(503, f"{GATEWAY_REQUESTS_MAX} requests are already in progress", fix="try again later")
        secret = headers.get("authorization", "").removeprefix("Bearer ").strip() or headers.get("x-api-key", "")
        key = scope["presented_key"] = self._look_up(secret) if secret else None
        if path.startswith(f"{TICKETS_PATH}/") and scope["method"] == "GET":
            key = self._redeem_ticket(scope)
        if self.open or path in self.public_paths or is_page_file(path):
            return ANONYMOUS_KEY
        if key is None:
            message = "is not valid for this gateway" if secret else "is missing"
            if self.keys.is_damaged(secret):
                message = "has a damaged record, which the gateway's log names"
            fix = "make one with `cyxnode gateway keys add NAME --home HOME`, where HOME is this gateway's home"
            raise Refused(401, message, field="api_key", fix=fix)
        if key.per_minute and not self._take_rate_token(key):
            raise Refused(
                429,
                f"{key.name} has a rate limit of {key.per_minute} requests per minute",
                field="api_key",
                fix="retry later",
            )
        return key

    def _redeem_ticket(self, scope: Scope) -> Key | None:
        """Turn the request for a download link into the request that it stands for, and return that one's key."""
        ticket = self.tickets.redeem(scope["path"])
        path, _, query = ticket.target.partition("?")
        scope.update(path=unquote(path), raw_path=path.encode(), query_string=query.encode())
        return ticket.key if self.keys.has(ticket.key) else None

    def _look_up(self, secret: str) -> Key | None:
        """Return the key for `secret`, or None. Keys never change, so a cached key is only checked for removal."""
        if (key := self.sessions.get(digest_of(secret))) is not None:
            return key if self.keys.has(key) else None
        if (key := self.keys.authenticate(secret)) is not None:
            self.sessions[key.digest] = key
        return key

    def _take_rate_token(self, key: Key) -> bool:
        """Count a request if the key's rate limit allows it, and return whether it does.

        Unused allowance accumulates for up to a minute.
        """
        now = trio.current_time()
        allowance, updated_at = self._buckets.get(key.digest, (float(key.per_minute), now))
        allowance = min(key.per_minute, allowance + (now - updated_at) * key.per_minute / 60)
        self._buckets[key.digest] = allowance - (allowance >= 1), now
        return allowance >= 1
