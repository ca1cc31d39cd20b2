"""Makes JSON-RPC calls within the rate limit, retries after a 429 or an outage, and translates failures."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from email.utils import parsedate_to_datetime
from typing import TypeVar

import msgspec
import trio

from ...protocol.causes import shortened
from ...protocol.errors import ChainRejected, ChainUnreachable, LocalError, NetworkReplaced, RpcRefused
from ..limits import (
    CHAIN_REQUEST_TIMEOUT_S,
    CHAIN_RETRY_MAX_S,
    CONFIRM_POLL_S,
    RATE_LIMITED_TRIES,
    RESTART_TIMEOUT_S,
    RETRY_AFTER_DEFAULT_S,
    RETRY_AFTER_MAX_S,
)
from .answers import Error, RpcCall, RpcResponse, SimulationOutcome
from .endpoint import REDACTED
from .rate_limit import METHOD_CALLS_HEADER, RateLimiter
from .rpc import RpcBehind, TransactionFault
from .transport import HttpResponse, RpcTransport

T = TypeVar("T")
_METHOD_NOT_FOUND = -32601
_PREFLIGHT_FAILURE = -32002
_BEHIND = (-32004, -32014, -32016)
_INTERNAL_ERROR = -32603
_UNHEALTHY = (_INTERNAL_ERROR, -32005, -32019)
_RATE_LIMITED = (429, -32429)  # some providers say it inside an HTTP 200
_CYX_FAUCET_METHODS = ("cyx_requestTokens", "cyx_fundPurse")
_AIRDROP = "requestAirdrop"
_WRITES = ("sendTransaction", _AIRDROP, *_CYX_FAUCET_METHODS)
_HTTP_REFUSALS = (400, 401, 402, 403, 405, 410, 413, 501)
_HTTP_OUTAGES = (502, 503, 504)
_HTTP_HINTS = {
    401: (
        "authentication failed; check the API key in --rpc. On a private network, this home was removed or has not "
        "enrolled: ask the network's operator for a new invite"
    ),
    403: "access is denied; check the API key in --rpc",
    404: "the path was not found; check --rpc",
    413: "the request is too large for it; choose another RPC server",
    429: "its rate limit was exceeded; set the limit with --rpc-rate-limit, or choose another RPC server",
}
_MESSAGE_MAX_CHARS = 300


class RpcCaller:
    """Calls one endpoint. Error messages refer to it by `name`, and have `secrets` redacted."""

    def __init__(self, transport: RpcTransport, name: str, limiter: RateLimiter, secrets: tuple[str, ...] = ()) -> None:
        self._transport = transport
        self._name = name
        self._limiter = limiter
        self._secrets = secrets
        self._has_responded = False  # before the first response the URL may be wrong, so failures are not retried

    async def call(self, build: Callable[[], RpcCall], kind: type[T], *, urgent: bool = False) -> T:
        """Make a call and decode its result as `kind`.

        `build` runs only when the rate limiter admits the call, so a batch can grow until then. Raises ChainUnreachable
        or a subclass, or ChainRejected if a transaction or faucet request is refused.
        """
        try:
            return await self._call_with_retries(build, kind, urgent=urgent)
        except ChainUnreachable as error:
            error.endpoint = self._name
            raise

    async def _call_with_retries(self, build: Callable[[], RpcCall], kind: type[T], *, urgent: bool) -> T:
        tries = 0
        pause_s = 0.0
        retry_deadline = math.inf
        while True:
            await self._limiter.wait_turn(urgent=urgent)
            request = build()
            try:
                reply = await self._post(request)
                await self._limiter.observe(request.method, reply.headers)
                return self._decode_result(request.method, reply, kind)
            except _ServerDown as outage:
                # A server that has answered before is restarting, or has closed an idle connection. Writes are never
                # retried here, because the first copy may have arrived.
                retry_deadline = min(retry_deadline, trio.current_time() + RESTART_TIMEOUT_S)
                if request.method in _WRITES or not self._has_responded or trio.current_time() >= retry_deadline:
                    raise ChainUnreachable(self._redact(str(outage))) from None
                await trio.sleep(pause_s)
                pause_s = min(CHAIN_RETRY_MAX_S, max(CONFIRM_POLL_S, 2 * pause_s))
            except _RateLimited:
                wait_s = _retry_after_s(reply.headers, RETRY_AFTER_DEFAULT_S * 2**tries)
                tries = tries + 1
                if request.method == _AIRDROP:
                    # A faucet has a limit of its own, which must pause no other call. Only a stated, short wait helps.
                    wait_s = _retry_after_s(reply.headers, math.inf)
                    if tries == RATE_LIMITED_TRIES or wait_s > RETRY_AFTER_MAX_S:
                        raise self._faucet_refusal(_message_of(reply)) from None
                    await trio.sleep(wait_s)
                    continue
                await self._limiter.back_off(min(wait_s, RETRY_AFTER_MAX_S))
                if tries == RATE_LIMITED_TRIES or wait_s > RETRY_AFTER_MAX_S:
                    raise ChainUnreachable(self._http_text(429)) from None

    def malformed_response(self) -> ChainUnreachable:
        return ChainUnreachable(f"the response of {self._name} is not Solana JSON-RPC", endpoint=self._name)

    async def _post(self, request: RpcCall) -> HttpResponse:
        async with self._limiter.counted(request.method):
            with trio.move_on_after(CHAIN_REQUEST_TIMEOUT_S):
                try:
                    return await self._transport.post(msgspec.json.encode(request))
                except NetworkReplaced as error:
                    raise NetworkReplaced(self._redact(f"{self._name} {error.cause}")) from None
                except ChainUnreachable as error:
                    raise _ServerDown(f"{self._name} {error}") from None
        raise ChainUnreachable(f"timeout: no answer from {self._name} within {CHAIN_REQUEST_TIMEOUT_S:.0f} s")

    def _decode_result(self, method: str, reply: HttpResponse, kind: type[T]) -> T:
        if reply.status == 429:
            if reply.headers.get(METHOD_CALLS_HEADER) == "0":  # this is how public endpoints disable a method
                raise RpcRefused(f"{self._name} does not serve {method}")
            raise _RateLimited
        if reply.status in _HTTP_REFUSALS:
            raise RpcRefused(self._http_text(reply.status), code=reply.status)
        self._has_responded |= reply.status in (200, 503)
        if reply.status in _HTTP_OUTAGES:
            raise _ServerDown(self._http_text(reply.status))
        if reply.status != 200:
            raise ChainUnreachable(self._http_text(reply.status))
        try:
            response = msgspec.json.decode(reply.body, type=RpcResponse)
            if response.error is None:
                return msgspec.json.decode(response.result, type=kind)
            refusal = self._translate_error(response.error, method)
        except (msgspec.MsgspecError, RecursionError, TypeError, ValueError):
            raise self.malformed_response() from None
        raise refusal

    def _translate_error(self, error: Error, method: str) -> Exception:
        message = shortened(self._redact(error.message), _MESSAGE_MAX_CHARS)
        if error.code in _RATE_LIMITED:
            return _RateLimited()
        if error.code in _BEHIND:
            return RpcBehind(f"{self._name} is behind: {message}")
        if error.code == _INTERNAL_ERROR and method == _AIRDROP:  # The faucet has run dry.
            return self._faucet_refusal(error.message)
        if error.code in _UNHEALTHY:
            return _ServerDown(f"{self._name} is unhealthy: {message}")
        if error.code == _METHOD_NOT_FOUND and method in _CYX_FAUCET_METHODS:
            text = f"{self._name} has no CYX faucet: only a local chain does"
            return LocalError(text, field="cyx", fix="request only SOL: --cyx 0")
        if method not in _WRITES:
            return RpcRefused(f"{self._name} refuses {method}: {message}", code=error.code)
        if error.code == _PREFLIGHT_FAILURE and error.data is not None:
            outcome = msgspec.convert(error.data, SimulationOutcome)
            return TransactionFault(outcome.err, logs=outcome.logs or ())
        return ChainRejected(message)

    def _faucet_refusal(self, message: str) -> ChainRejected:
        text = f"the faucet of {self._name} refuses: {shortened(self._redact(message), _MESSAGE_MAX_CHARS)}"
        return ChainRejected(text, fix="try again later; for devnet and testnet, https://faucet.solana.com has SOL too")

    def _http_text(self, status: int) -> str:
        hint = _HTTP_HINTS.get(status, "")
        return f"{self._name} answered HTTP {status}{hint and ': ' + hint}"

    def _redact(self, text: str) -> str:
        for secret in self._secrets:
            text = text.replace(secret, REDACTED)
        return text


class _RateLimited(Exception):
    """The endpoint refused the request because of its rate limit, without processing it."""


class _ServerDown(Exception):
    """The server did not respond, is unhealthy, or is unreachable behind its proxy."""


def _message_of(reply: HttpResponse) -> str:
    """Return the message of a refusal, whose body is a JSON-RPC error or plain text."""
    with suppress(msgspec.MsgspecError, RecursionError):
        if (error := msgspec.json.decode(reply.body, type=RpcResponse).error) is not None:
            return error.message
    return " ".join(reply.body.decode(errors="replace").split()) or f"HTTP {reply.status}"


def _retry_after_s(headers: Mapping[str, str], default_s: float) -> float:
    """Parse Retry-After as seconds or a date. A date is compared with the Date header, since clocks differ."""
    text = headers.get("retry-after", "")
    with suppress(ValueError):
        if (seconds := float(text)) >= 0:
            return seconds
    with suppress(ValueError, TypeError, OverflowError):
        return max(0.0, (parsedate_to_datetime(text) - parsedate_to_datetime(headers.get("date", ""))).total_seconds())
    return default_s
