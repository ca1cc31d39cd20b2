"""`JsonRpc` over HTTP, with a rate limit that all processes of this user share."""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from typing import Any

import httpx2
import trio

from ...common.postponed import postponed
from ...common.proxies import async_transport
from ...protocol.errors import ChainUnreachable, LocalError, NetworkReplaced
from ..limits import RPC_ANSWER_MAX_BYTES
from .budget_store import SharedBudgetStore
from .endpoint import check_url, is_own_validator, origin, secrets_in
from .failover import FailoverTransport
from .first_use import report_use
from .json_rpc import JsonRpc
from .policy import RATE_LIMIT_VARIABLE, SendPolicy, parse_rate_limit
from .rate_limit import RateLimiter
from .replacement import CERTIFICATE_NAME
from .routes import routes_of
from .transport import HttpResponse

with postponed(("pydantic", "solana._pydantic", "solana.rpc.jsonrpc", "solana.rpc.models")):
    from solana.rpc.async_http_provider import AsyncHTTPProvider
    from solana.rpc.types import URI

_HEADERS = {"content-type": "application/json", "accept-encoding": "gzip", "user-agent": "cyxnode"}
_CERTIFICATE_TIMEOUT_S = 5.0
_HANG_UP_S = 1.0
_WRONG_CERTIFICATE = (
    "is not this network's server: its TLS certificate is not the one in the invite, so nothing was sent to it"
)


@asynccontextmanager
async def open_http_rpc(url: str, policy: SendPolicy | None = None) -> AsyncIterator[JsonRpc]:
    """Open an RPC client whose connections close on exit. Raises LocalError for an unusable URL or proxy."""
    check_url(url)
    report_use()
    policy = policy or SendPolicy()
    setting = policy.rate_limit or parse_rate_limit(os.environ.get(RATE_LIMIT_VARIABLE) or "auto")
    limiter = RateLimiter(setting, SharedBudgetStore(origin(url)), assume_public=not is_own_validator(url))
    async with aclosing(FailoverTransport(url, HttpTransport)) as transport:
        await transport.locate()
        yield JsonRpc(transport, origin(url), policy, limiter, secrets=secrets_in(routes_of(url).urls[0]))


class HttpTransport(AsyncHTTPProvider):
    """An `RpcTransport` that runs solana-py's provider on our connection pool.

    It knows only the URL's origin, since httpx logs every URL and this one may hold an API key. It repeats no request
    on its own, because only `JsonRpc` knows which calls are safe to repeat.
    """

    def __init__(self, pool: httpx2.AsyncBaseTransport, url: str, pinned: bool = False) -> None:
        self._pinned = pinned
        # The provider's own constructor would fail on a proxy variable that does not apply to this URL.
        self.endpoint_uri = URI(origin(url))
        self._max_transport_retries = 0
        self._limiter = None
        self.session = httpx2.AsyncClient(transport=_Endpoint(pool, url), timeout=None, trust_env=False)

    async def post(self, body: bytes) -> HttpResponse:
        """Send a request through the provider's private method, since its public ones drop the rate limit headers."""
        try:
            response = await self._post_request(body.decode(), _HEADERS)
        except (httpx2.HTTPError, httpx2.InvalidURL, OSError, UnicodeError) as error:
            cause = _root_cause(error)
            if self._pinned and isinstance(cause, ssl.SSLCertVerificationError):
                if await _has_chain_certificate(self.endpoint_uri):
                    raise NetworkReplaced(_WRONG_CERTIFICATE) from None
                raise ChainUnreachable(_WRONG_CERTIFICATE) from None
            raise ChainUnreachable(f"did not answer: {_describe_error(cause)}") from None
        return HttpResponse(response.status_code, response.content, dict(response.headers))


async def _has_chain_certificate(server: str) -> bool:
    """Return whether a server's certificate is that of some private chain, and not of a captive portal or a proxy.

    A failed verification does not reveal the certificate. So this repeats the handshake without one, and hangs up
    before it sends a request.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    guard = _HandshakeGuard()
    certificate = b""

    async def on_event(name: str, details: dict[str, Any]) -> None:
        nonlocal certificate
        await guard.on_event(name, details)
        if name.endswith("start_tls.complete"):
            stream = details["return_value"]
            if (session := stream.get_extra_info("ssl_object")).context is context:  # and not that of a proxy
                certificate = session.getpeercert(True) or b""
                scope.cancel()
                with trio.CancelScope(shield=True, deadline=trio.current_time() + _HANG_UP_S):
                    await stream.aclose()
                await trio.lowlevel.checkpoint()

    with trio.move_on_after(_CERTIFICATE_TIMEOUT_S) as scope, suppress(httpx2.HTTPError, OSError, LocalError):
        async with async_transport(server, verify=context) as pool:
            await pool.handle_async_request(httpx2.Request("HEAD", server, extensions={"trace": on_event}))
    return _is_chain_certificate(certificate)


def _is_chain_certificate(der: bytes) -> bool:
    """Return whether a certificate has a private chain's name and issuer. A proxy may copy the name, but not both."""
    from cryptography import x509

    try:
        certificate = x509.load_der_x509_certificate(der)
        return certificate.issuer.rfc4514_string() == certificate.subject.rfc4514_string() == f"CN={CERTIFICATE_NAME}"
    except (ValueError, x509.InvalidVersion):
        return False


def _root_cause(error: BaseException) -> BaseException:
    """Return the innermost exception behind `error`. httpcore keeps the cause of a failed TLS handshake only as an
    argument, and trio groups failed connections.
    """
    inner = [error.__cause__, *(error.exceptions if isinstance(error, BaseExceptionGroup) else error.args)]
    return next((_root_cause(cause) for cause in inner if isinstance(cause, BaseException)), error)


def _describe_error(error: BaseException) -> str:
    """Describe an error without its errno and socket address. DNS and TLS errors have their own numbering."""
    if isinstance(error, OSError) and error.errno and not isinstance(error, socket.gaierror | ssl.SSLError):
        return os.strerror(error.errno)
    return getattr(error, "strerror", None) or str(error) or type(error).__name__


class _HandshakeGuard:
    """Closes a connection whose TLS handshake is cancelled, which httpcore leaves to the garbage collector."""

    def __init__(self) -> None:
        self._stream: Any = None

    async def on_event(self, name: str, details: dict[str, Any]) -> None:
        if name == "connection.connect_tcp.complete":
            self._stream = details["return_value"]
        elif name == "connection.start_tls.failed" and self._stream is not None:
            with trio.CancelScope(shield=True):
                await self._stream.aclose()


class _Endpoint(httpx2.AsyncBaseTransport):
    """Sends each request to the whole URL, and bounds the answer's size."""

    def __init__(self, pool: httpx2.AsyncBaseTransport, url: str) -> None:
        self._pool = pool
        self._url = url

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        full_request = httpx2.Request("POST", self._url, content=request.content, headers=_HEADERS)
        if full_request.url.userinfo:
            full_request = next(
                httpx2.BasicAuth(full_request.url.username, full_request.url.password).auth_flow(full_request)
            )
        full_request.extensions["trace"] = _HandshakeGuard().on_event
        response = await self._pool.handle_async_request(full_request)
        body = bytearray()
        try:
            async for chunk in response.aiter_bytes():
                body += chunk
                if len(body) > RPC_ANSWER_MAX_BYTES:
                    raise ChainUnreachable(f"answered with more than {RPC_ANSWER_MAX_BYTES} bytes")
        finally:
            await response.aclose()
        headers = [(name, value) for name, value in response.headers.raw if name.lower() != b"content-encoding"]
        return httpx2.Response(response.status_code, headers=headers, content=bytes(body))
