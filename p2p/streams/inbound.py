"""Dispatches inbound streams to their handlers, and limits them.

Open streams are limited per peer and in total, and new ones are rate-limited per peer and protocol. A stream beyond a
limit is reset before a handler sees it. An exception in a handler ends only its stream.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable

import structlog
import trio

from ...protocol.bounded_dict import count_down
from ...protocol.errors import CyxError, LocalError
from ...protocol.limits.shared import INBOUND_STREAMS_MAX
from ...protocol.ports.transport import RequestHandler, Stream, StreamHandler
from ...protocol.units import NodeId, base58
from ..admission.buckets import Buckets
from ..limits.transport import (
    PROTOCOL_MAX_CHARS,
    STREAMS_PER_PEER,
    STREAMS_PER_PEER_ELSEWHERE,
    STREAMS_SHARE,
)
from . import requests

_log = structlog.get_logger()


class Inbound:
    """Handlers by protocol name, and the count of streams being served."""

    def __init__(self) -> None:
        self._handlers: dict[str, Callable[[Stream], Awaitable[None]]] = {}
        self._open: Counter[NodeId] = Counter()
        self._rates: dict[str, Buckets[NodeId]] = {}
        self.served: Counter[str] = Counter()  # the number of served streams, by protocol
        self.refused: Counter[str] = Counter()  # the number of refused streams, by cause

    @property
    def open(self) -> int:
        """The number of streams being served."""
        return self._open.total()

    @property
    def protocols(self) -> tuple[str, ...]:
        """The protocols that have a handler, in order of registration."""
        return tuple(self._handlers)

    def serve(self, protocol: str, handler: RequestHandler) -> None:
        """Register a request handler. Raises LocalError if `protocol` is malformed or already has one."""

        async def answer(stream: Stream) -> None:
            await requests.answer(stream, protocol, handler)

        self.serve_stream(protocol, answer)

    def serve_stream(self, protocol: str, handler: StreamHandler) -> None:
        """Register a stream handler. Raises LocalError if `protocol` is malformed or already has one."""
        if not protocol.startswith("/") or len(protocol) > PROTOCOL_MAX_CHARS or not protocol.isascii():
            raise LocalError(f"{protocol[:64]!r} is not a protocol name", field="protocol", fix="use '/cyx/1/name'")
        if protocol in self._handlers:
            raise LocalError(f"{protocol} already has a handler", field="protocol", fix="register the handler once")
        self._handlers[protocol] = handler
        self._rates[protocol] = Buckets(STREAMS_PER_PEER.get(protocol, STREAMS_PER_PEER_ELSEWHERE))

    async def handle(self, protocol: str, stream: Stream) -> None:
        """Serve one inbound stream to its end; raises nothing but cancellation."""
        handler = self._handlers.get(protocol)
        cause = self._refusal(protocol, stream.peer)
        if handler is None or cause:
            self.refused[cause] += 1
            _log.warning("stream_refused", peer=base58(stream.peer), protocol=protocol, cause=cause)
            await stream.reset()
            return
        self.served[protocol] += 1
        self._open[stream.peer] += 1
        served = False
        try:
            await handler(stream)
            await stream.close()
            served = True
        except CyxError as error:
            _log.info("stream_failed", peer=base58(stream.peer), protocol=protocol, cause=str(error))
        except Exception:
            # A bug in a handler must end only this stream.
            _log.exception("stream_handler_raised", peer=base58(stream.peer), protocol=protocol)
        finally:
            count_down(self._open, stream.peer)
            if not (served and stream_over(stream)):
                await stream.reset()

    def _refusal(self, protocol: str, peer: NodeId) -> str:
        """Return why a new stream is refused, or "" after charging it to the peer's rate limit."""
        if protocol not in self._handlers:
            return "protocol"
        free = INBOUND_STREAMS_MAX - self._open.total()
        if free <= 0:
            return "total"
        if STREAMS_SHARE * self._open[peer] >= free:
            return "peer"
        return "" if self._rates[protocol].take(peer, trio.current_time()) else "rate"


def stream_over(stream: Stream) -> bool:
    """Return whether both sides of a stream have ended, so that nothing is left to reset."""
    return bool(getattr(stream, "over", False))
