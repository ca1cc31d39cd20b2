"""Admission control for the library's DHT: untrusted requests are bounded and validated first.

The library's handlers read up to 4 MiB per request without a timeout, check signatures that are unnecessary here, and
occupy one of a dozen slots while a slow peer reads the response. Behind this gate, a handler gets one complete,
validated request, and its response is sent after it has returned.
"""

from __future__ import annotations

from ..patches import quiet as libp2p_quiet  # noqa: F401 -- before anything of libp2p

# isort: split

from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import structlog
import trio
import varint  # type: ignore[import-untyped]
from libp2p.exceptions import ParseError
from libp2p.io.exceptions import MessageTooLarge
from libp2p.network.stream.net_stream import NetStream
from libp2p.utils.varint import read_varint_prefixed_bytes_limited

from ...protocol.bounded_dict import BoundedDict, count_down
from ...protocol.causes import shortened
from ...protocol.limits.shared import PEERS_KNOWN_MAX, SHUTDOWN_TIMEOUT_S
from ...protocol.units import NodeId, base58
from ..admission.buckets import Buckets
from ..limits.discovery import (
    DHT_ANSWER_MAX_BYTES,
    DHT_REQUEST_TIMEOUT_S,
    DISCOVERY_REJECTS_MAX,
    DISCOVERY_REQUESTS_PER_PEER,
    DISCOVERY_STREAMS_MAX,
    DISCOVERY_STREAMS_PER_PEER_MAX,
)

_log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class AdmittedRequest:
    """A validated request, with its kind and its encoding without the unused fields."""

    kind: str
    raw: bytes


@dataclass(frozen=True, slots=True)
class DiscoveryRefusal:
    """The reason for refusing a request. `malformed` means that no honest peer would send it."""

    cause: str
    malformed: bool = True


RequestValidator = Callable[[NodeId, bytes], AdmittedRequest | DiscoveryRefusal]


class Gate:
    """Limits and validates the requests of one protocol.

    `judge` checks a request without its length prefix, and `serve` is the library's handler. `ban` is called for a peer
    that has sent DISCOVERY_REJECTS_MAX malformed requests.
    """

    def __init__(
        self,
        validate: RequestValidator,
        serve: Callable[[Any], Awaitable[None]],
        *,
        request_max_bytes: int,
        ban: Callable[[NodeId], None],
    ) -> None:
        self._validate = validate
        self._serve = serve
        self._max_bytes = request_max_bytes
        self._ban = ban
        self._open: Counter[NodeId] = Counter()
        self._rates: Buckets[NodeId] = Buckets(DISCOVERY_REQUESTS_PER_PEER)
        self._malformed = BoundedDict[NodeId, int](PEERS_KNOWN_MAX)
        self.served: Counter[str] = Counter()  # the number of served requests, by kind
        self.refused: Counter[str] = Counter()  # the number of refused requests, by cause

    async def handle(self, peer: NodeId, stream: NetStream) -> None:
        """Serve the one request of a stream; raises nothing but cancellation."""
        cause = self._check_limits(peer)
        if cause:
            self.refused[cause] += 1
            await _reset(stream)
            return
        self._open[peer] += 1
        was_answered = False
        try:
            with trio.move_on_after(DHT_REQUEST_TIMEOUT_S) as timeout_scope:
                was_answered = await self._serve_request(peer, stream)
            if timeout_scope.cancelled_caught:
                self.refused["slow"] += 1
        except Exception as error:
            # Any error that untrusted input causes in the library must end only this stream.
            self.refused["broken"] += 1
            _log.info("discovery_request_broke", peer=base58(peer), cause=shortened(repr(error), 200))
        finally:
            count_down(self._open, peer)
            if not was_answered:
                await _reset(stream)

    async def _serve_request(self, peer: NodeId, stream: NetStream) -> bool:
        """Read, validate and serve one request. Returns whether it was answered."""
        try:
            raw = await read_varint_prefixed_bytes_limited(stream, self._max_bytes)
        except (MessageTooLarge, ParseError):
            self._record_malformed(peer, "oversized")
            return False
        verdict = self._validate(peer, raw)
        if isinstance(verdict, DiscoveryRefusal):
            if verdict.malformed:
                self._record_malformed(peer, verdict.cause)
            else:
                self.refused[verdict.cause] += 1
            return False
        exchange = Exchange(stream, verdict.raw)
        await self._serve(exchange)
        if exchange.was_reset:
            self.refused["handler"] += 1
            return False
        self.served[verdict.kind] += 1
        if exchange.answer:
            await stream.write(bytes(exchange.answer))
        await stream.close()
        return True

    def _check_limits(self, peer: NodeId) -> str:
        """Charge a new stream to the peer's rate limit. Returns the limit that it exceeds, or ""."""
        if self._open.total() >= DISCOVERY_STREAMS_MAX:
            return "total"
        if self._open[peer] >= DISCOVERY_STREAMS_PER_PEER_MAX:
            return "peer"
        return "" if self._rates.take(peer, trio.current_time()) else "rate"

    def _record_malformed(self, peer: NodeId, cause: str) -> None:
        self.refused[cause] += 1
        self._malformed[peer] = self._malformed.get(peer, 0) + 1
        _log.info("discovery_request_refused", peer=base58(peer), cause=cause)
        if self._malformed[peer] >= DISCOVERY_REJECTS_MAX:
            del self._malformed[peer]
            self._ban(peer)


class Exchange:
    """An in-memory stream for a library handler, which yields one request and buffers the response."""

    metric_send_channel = None

    def __init__(self, stream: NetStream, request: bytes) -> None:
        self.muxed_conn = stream.muxed_conn
        self._unread = memoryview(varint.encode(len(request)) + request)
        self.answer = bytearray()
        self.was_reset = False

    async def read(self, n: int | None = None) -> bytes:
        """Return up to `n` bytes of the request; b'' at its end."""
        count = len(self._unread) if n is None else n
        part = bytes(self._unread[:count])
        self._unread = self._unread[count:]
        return part

    async def write(self, data: bytes) -> None:
        """Append to the response. Raises ValueError if it becomes too large."""
        self.answer += data
        if len(self.answer) > DHT_ANSWER_MAX_BYTES:
            raise ValueError("the response is too large")

    async def close(self) -> None:
        """Do nothing, since the gate closes the real stream."""

    async def reset(self) -> None:
        """Record that the handler has refused the request."""
        self.was_reset = True


async def _reset(stream: NetStream) -> None:
    with trio.CancelScope(shield=True, deadline=trio.current_time() + SHUTDOWN_TIMEOUT_S), suppress(Exception):
        await stream.reset()
