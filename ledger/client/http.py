"""`JsonRpc` over HTTP, with a rate limit that all processes of this user share."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx2

from ...protocol.errors import ChainUnreachable
from ...proxies import async_transport
from ..limits import RPC_ANSWER_MAX_BYTES, RPC_KEEPALIVE_S
from .budget_store import SharedBudgetStore
from .endpoint import check_url, is_own_validator, origin, secrets_in
from .json_rpc import JsonRpc
from .policy import RATE_LIMIT_VARIABLE, SendPolicy, parse_rate_limit
from .rate_limit import RateLimiter
from .transport import Reply


@asynccontextmanager
async def open_http_rpc(url: str, policy: SendPolicy | None = None) -> AsyncIterator[JsonRpc]:
    """A client whose connections close with the context. LocalError for a URL or a proxy that cannot be used."""
    check_url(url)
    policy = policy or SendPolicy()
    setting = policy.rate_limit or parse_rate_limit(os.environ.get(RATE_LIMIT_VARIABLE) or "auto")
    limiter = RateLimiter(setting, SharedBudgetStore(origin(url)), assume_public=not is_own_validator(url))
    # public endpoints limit new connections too
    async with async_transport(url, limits=httpx2.Limits(keepalive_expiry=RPC_KEEPALIVE_S)) as pool:
        yield JsonRpc(HttpTransport(pool, url), origin(url), policy, limiter, secrets=secrets_in(url))


class HttpTransport:
    """See RpcTransport. It uses httpx's connection pool without its client, which logs every URL with its API key."""

    def __init__(self, pool: httpx2.AsyncBaseTransport, url: str) -> None:
        self._pool, self._url = pool, url

    async def post(self, body: bytes) -> Reply:
        """See RpcTransport."""
        try:
            response = await self._pool.handle_async_request(self._request(body))
            try:
                received = bytearray()
                async for piece in response.aiter_bytes():
                    received += piece
                    if len(received) > RPC_ANSWER_MAX_BYTES:
                        raise ChainUnreachable(f"answered with more than {RPC_ANSWER_MAX_BYTES} bytes")
            finally:
                await response.aclose()
        except (httpx2.HTTPError, httpx2.InvalidURL, OSError, UnicodeError) as error:
            cause: BaseException = error
            while cause.__cause__ is not None:
                cause = cause.__cause__
            raise ChainUnreachable(f"did not answer: {str(cause) or type(cause).__name__}") from None
        return Reply(response.status_code, bytes(received), dict(response.headers))

    def _request(self, body: bytes) -> httpx2.Request:
        headers = {"content-type": "application/json", "accept-encoding": "gzip", "user-agent": "cyxnode"}
        request = httpx2.Request("POST", self._url, content=body, headers=headers)
        if request.url.userinfo:
            return next(httpx2.BasicAuth(request.url.username, request.url.password).auth_flow(request))
        return request
