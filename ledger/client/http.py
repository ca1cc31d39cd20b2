"""`JsonRpc` over HTTP, with a rate limit that all processes of this user share."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx2

from ...postponed import postponed
from ...protocol.errors import ChainUnreachable
from ...proxies import async_transport
from ..limits import RPC_ANSWER_MAX_BYTES, RPC_KEEPALIVE_S
from .budget_store import SharedBudgetStore
from .endpoint import check_url, is_own_validator, origin, secrets_in
from .json_rpc import JsonRpc
from .policy import RATE_LIMIT_VARIABLE, SendPolicy, parse_rate_limit
from .rate_limit import RateLimiter
from .transport import Reply

with postponed(("pydantic", "solana._pydantic", "solana.rpc.jsonrpc", "solana.rpc.models")):
    from solana.rpc.async_http_provider import AsyncHTTPProvider
    from solana.rpc.types import URI

_HEADERS = {"content-type": "application/json", "accept-encoding": "gzip", "user-agent": "cyxnode"}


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


class HttpTransport(AsyncHTTPProvider):
    """See RpcTransport: solana-py's provider on our connection pool.

    It knows only the URL's origin, since httpx logs every URL and this one may hold an API key. It repeats no request
    on its own, because only `JsonRpc` knows which calls are safe to repeat.
    """

    def __init__(self, pool: httpx2.AsyncBaseTransport, url: str) -> None:
        # The provider's own constructor would fail on a proxy variable that does not apply to this URL.
        self.endpoint_uri, self._max_transport_retries, self._limiter = URI(origin(url)), 0, None
        self.session = httpx2.AsyncClient(transport=_Endpoint(pool, url), timeout=None, trust_env=False)

    async def post(self, body: bytes) -> Reply:
        """See RpcTransport. The provider's public methods drop the headers, which carry the rate limits."""
        try:
            response = await self._post_request(body.decode(), _HEADERS)
        except (httpx2.HTTPError, httpx2.InvalidURL, OSError, UnicodeError) as error:
            cause: BaseException = error
            while cause.__cause__ is not None:
                cause = cause.__cause__
            raise ChainUnreachable(f"did not answer: {str(cause) or type(cause).__name__}") from None
        return Reply(response.status_code, response.content, dict(response.headers))


class _Endpoint(httpx2.AsyncBaseTransport):
    """Sends each request to the whole URL, and bounds the answer's size."""

    def __init__(self, pool: httpx2.AsyncBaseTransport, url: str) -> None:
        self._pool, self._url = pool, url

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        sent = httpx2.Request("POST", self._url, content=request.content, headers=_HEADERS)
        if sent.url.userinfo:
            sent = next(httpx2.BasicAuth(sent.url.username, sent.url.password).auth_flow(sent))
        response, received = await self._pool.handle_async_request(sent), bytearray()
        try:
            async for piece in response.aiter_bytes():
                received += piece
                if len(received) > RPC_ANSWER_MAX_BYTES:
                    raise ChainUnreachable(f"answered with more than {RPC_ANSWER_MAX_BYTES} bytes")
        finally:
            await response.aclose()
        headers = [(name, value) for name, value in response.headers.raw if name.lower() != b"content-encoding"]
        return httpx2.Response(response.status_code, headers=headers, content=bytes(received))
