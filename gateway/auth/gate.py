"""What every request has to pass before anybody reads it: where it comes from, its key, and how often that one asks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field

import trio
from starlette.datastructures import Headers
from starlette.types import ASGIApp, Receive, Scope, Send

from ...client.cache import Cache
from ...protocol.callers import refusal_reason
from ..limits import GATEWAY_REQUESTS_MAX, KEYS_MAX, SESSION_KEPT_S
from ..refusals import Refused
from .keys import Key, Keys, digest_of

NOBODY = Key(name="", digest="", sees_all=True)  # who needs no key: any program of this machine
Refuse = Callable[[str, Refused], ASGIApp]  # how a refusal is written down for a path


@dataclass(slots=True)
class AuthMiddleware:
    """An ASGI application in front of another one. Its requests have their key in `scope['key']`.

    `free` are paths that tell nothing and cost nothing. `local`: only this machine can reach the port, and only its own
    programs and pages may. `open`: no key is needed.
    """

    app: ASGIApp
    keys: Keys
    refuse: Refuse
    free: Collection[str] = ()
    local: bool = True
    open: bool = False
    sessions: Cache[str, Key] = field(default_factory=lambda: Cache(KEYS_MAX, SESSION_KEPT_S))  # by digest
    _rates: dict[str, tuple[float, float]] = field(default_factory=dict)
    """By key: requests that it may still make, and as of when."""
    _inside: int = 0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """See ASGI."""
        app: Callable[[Scope, Receive, Send], Awaitable[None]] = self.app
        if scope["type"] != "http":
            return await app(scope, receive, send) if scope["type"] == "lifespan" else None
        self._inside += 1
        try:
            try:
                scope["key"] = self._pass(scope["path"], Headers(scope=scope))
            except Refused as refused:
                app = self.refuse(scope["path"], refused)
            await app(scope, receive, send)
        finally:
            self._inside -= 1

    def _pass(self, path: str, headers: Headers) -> Key:
        if self.local and (reason := refusal_reason(headers.get("host", ""), headers.get("origin", ""))):
            raise Refused(403, reason)
        if self._inside > GATEWAY_REQUESTS_MAX:
            raise Refused(503, f"{GATEWAY_REQUESTS_MAX} requests are already in progress", fix="try again later")
        if self.open or path in self.free:
            return NOBODY
        given = headers.get("authorization", "").removeprefix("Bearer ").strip() or headers.get("x-api-key", "")
        key = self._opened(given) if given else None
        if key is None:
            what = "is not valid for this gateway" if given else "is missing"
            raise Refused(401, what, field="api_key", fix="make one with `cyxnode gateway keys add NAME`")
        if key.per_minute and not self._in_time(key):
            raise Refused(
                429, f"{key.name} has a rate limit of {key.per_minute} requests per minute", field="api_key", fix="wait"
            )
        return key

    def _opened(self, given: str) -> Key | None:
        """A key never changes, but it may be removed at any time."""
        if (key := self.sessions.get(digest_of(given))) is not None:
            return key if self.keys.has(key) else None
        if (key := self.keys.opened(given)) is not None:
            self.sessions.put(key.digest, key)
        return key

    def _in_time(self, key: Key) -> bool:
        """Whether a key may ask now, which is counted then. What it does not use adds up for a minute."""
        now = trio.current_time()
        left, since = self._rates.get(key.digest, (float(key.per_minute), now))
        left = min(key.per_minute, left + (now - since) * key.per_minute / 60)
        self._rates[key.digest] = left - (left >= 1), now
        return left >= 1
