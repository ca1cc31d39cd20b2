"""The HTTP endpoint of a private chain.

A client without an access token gets a 401 before its request body is read. Each home has a budget of server
time, so small requests that are expensive to answer cannot overload the chain. There are no WebSockets, and thus no
subscriptions: nodes and buyers poll.
"""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING, Any

import msgspec
import trio

from ...common.http_server import HttpLimits
from ...protocol.bounded_dict import BoundedDict
from ...protocol.hosts import address_group
from ..client.rate_limit import CALLS_HEADER, METHOD_CALLS_HEADER
from ..client.replacement import CHAIN_HEADER, chain_tag
from ..json_encoding.params import RpcFault
from ..limits import RATE_WINDOW_S, RPC_KEEPALIVE_S
from ..server.http import answer
from .access import ANYBODY, ChainAccess

if TYPE_CHECKING:
    from starlette.types import Receive, Scope, Send

HTTP_LIMITS = HttpLimits(connections=512, connections_per_address=64, idle_s=RPC_KEEPALIVE_S + 5, request_s=15.0)
BODY_MAX_BYTES = 32 * 1024  # the largest honest request names 256 signatures
BATCH_MAX = 16
TIME_SHARE = 0.2  # fraction of the server's time that one caller may use
BURST_S = 2.0  # server time that one caller may use in a burst
CALL_MIN_S = 0.001  # covers the HTTP work around a call
SENT_BYTES_PER_S = 10 * 1024**2  # converts an answer's size into time
CALLERS_MAX = 4_096
_MEMBERS_ONLY = "this chain serves only members, who enrol with the current invite and cyxnode 0.5.0 or later"
_RATE_LIMITED = 429
_PROXY_HEADERS = (b"forwarded", b"x-forwarded-for", b"x-real-ip")

Call = Callable[[str, str, Any], Any]  # takes the caller, the method and its parameters


class TimeBudget:
    """A token bucket of server seconds for each caller. A request is paid for afterwards, and may leave a debt."""

    def __init__(self) -> None:
        self._full_at = BoundedDict[str, float](CALLERS_MAX)

    def wait_s(self, caller: str, now_s: float) -> float:
        """Return how long `caller` must wait, or 0 if it may call now."""
        return max(0.0, self._full_at.get(caller, now_s) - now_s - BURST_S / TIME_SHARE)

    def charge(self, caller: str, cost_s: float, now_s: float) -> None:
        self._full_at[caller] = max(now_s, self._full_at.get(caller, now_s)) + cost_s / TIME_SHARE


class PrivateEndpoint:
    """An ASGI application. `durable` returns once every accepted transaction is on disk.

    Without `plain_http`, other machines must use TLS. A 401 names the chain `genesis`, so that a member of an earlier
    network at this address does not take it for a removal.
    """

    def __init__(
        self,
        call: Call,
        access: ChainAccess,
        durable: Callable[[], Awaitable[None]],
        *,
        plain_http: bool = True,
        genesis: bytes = b"",
    ) -> None:
        self._call = call
        self._access = access
        self._durable = durable
        self._budget = TimeBudget()
        self._plain_http = plain_http
        self._chain_header = {CHAIN_HEADER: chain_tag(genesis)} if genesis else {}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return await send({"type": "websocket.close"})
        if self._access.caller_of(scope["raw_path"]) is None:
            return await _refuse(send, 401, _MEMBERS_ONLY, self._chain_header)
        if not (self._plain_http or scope["scheme"] == "https") and _client_address(scope):
            return await _refuse(send, 403, "this chain requires TLS: use the whole URL of its invite")
        if scope["method"] != "POST":
            return await _refuse(send, 405, "use POST")
        body = b""
        has_more = True
        while has_more:
            message = await receive()
            if message["type"] != "http.request":
                return None
            body = body + message.get("body", b"")
            has_more = message.get("more_body", False)
            if len(body) > BODY_MAX_BYTES:
                return await _refuse(send, 413, f"a request has at most {BODY_MAX_BYTES} bytes")
        caller = self._access.caller_of(scope["raw_path"])
        if caller is None:  # It was removed while it sent the body.
            return await _refuse(send, 401, _MEMBERS_ONLY)
        if caller == ANYBODY:
            caller = _client_address(scope)
        if wait_s := self._budget.wait_s(caller, trio.current_time()):
            calls = str(int(RATE_WINDOW_S * TIME_SHARE / CALL_MIN_S))
            headers = {"retry-after": str(math.ceil(wait_s)), CALLS_HEADER: calls, METHOD_CALLS_HEADER: calls}
            return await _refuse(send, _RATE_LIMITED, "too many requests from your home", headers)
        if _batch_size(body) > BATCH_MAX:
            return await _refuse(send, 413, f"a batch has at most {BATCH_MAX} requests")
        reply = self._answer(caller, body)
        await self._durable()
        await _respond(send, 200 if reply else 204, reply, {"content-type": "application/json"})

    def _answer(self, caller: str, body: bytes) -> bytes:
        charged_until = time.thread_time()

        def charge(min_s: float) -> None:
            nonlocal charged_until
            start_s = charged_until
            charged_until = time.thread_time()
            self._budget.charge(caller, max(min_s, charged_until - start_s), trio.current_time())

        def call(method: str, params: Any) -> Any:
            if self._budget.wait_s(caller, trio.current_time()):  # an earlier call of the batch has used it up
                raise RpcFault(_RATE_LIMITED, "too many requests from your home")
            size = 0
            try:
                result = msgspec.json.encode(self._call(caller, method, params))
                size = len(result)
                return msgspec.Raw(result)
            finally:
                charge(size / SENT_BYTES_PER_S)

        reply = answer(call, body)
        charge(CALL_MIN_S)
        return reply


def _client_address(scope: Scope) -> str:
    """Return the client's address group, or "" for this machine. A local reverse proxy's clients share one group."""
    client = scope["client"][0]
    is_proxied = any(name in _PROXY_HEADERS for name, _ in scope["headers"])
    return "" if client == scope["server"][0] and not is_proxied else address_group(client)


def _batch_size(body: bytes) -> int:
    try:
        return len(msgspec.json.decode(body, type=list[msgspec.Raw])) if body.lstrip().startswith(b"[") else 1
    except (msgspec.MsgspecError, RecursionError):
        return 1  # `answer` reports it


async def _refuse(send: Send, status: int, text: str, headers: Mapping[str, str] | None = None) -> None:
    await _respond(
        send, status, text.encode(), {"content-type": "text/plain", "connection": "close", **(headers or {})}
    )


async def _respond(send: Send, status: int, body: bytes, headers: Mapping[str, str]) -> None:
    all_headers = {**headers, "content-length": str(len(body))} if body else {}
    encoded = [(name.encode(), value.encode()) for name, value in all_headers.items()]
    await send({"type": "http.response.start", "status": status, "headers": encoded})
    await send({"type": "http.response.body", "body": body})
