"""Request and response over framed streams, with one stream per request.

A response begins with a status byte: OK followed by the payload, a refusal's code followed by its text, or INTERNAL.
Both sides enforce REQUEST_MAX_BYTES and RESPONSE_MAX_BYTES.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from enum import IntEnum

import structlog
import trio

from ...protocol.causes import shortened
from ...protocol.errors import CyxError, LocalError, NotReady, PeerUnreachable, Refusal, RevokedInvite
from ...protocol.limits.shared import FRAME_MAX_BYTES, REQUEST_TIMEOUT_S, RESPONSE_MAX_BYTES
from ...protocol.ports.transport import RequestHandler, Stream
from ...protocol.units import NodeId, base58
from ..limits.transport import REQUEST_HANDLER_TIMEOUT_S, REQUEST_MAX_BYTES, REQUEST_WATCH_S

_log = structlog.get_logger()


class _Status(IntEnum):
    OK = 0
    REFUSED = 1
    INTERNAL = 2
    NOT_READY = 3
    REVOKED_INVITE = 4


_REFUSALS = {_Status.NOT_READY: NotReady, _Status.REVOKED_INVITE: RevokedInvite, _Status.REFUSED: Refusal}
"""The error that each code stands for, subclasses first."""


async def ask(
    open_stream: Callable[[NodeId, str], Awaitable[Stream]],
    node: NodeId,
    protocol: str,
    payload: bytes,
    timeout_s: float,
) -> bytes:
    """Send a request to `node` and return its response.

    Raises Refusal, PeerUnreachable (which includes a timeout), or LocalError if the request is too large. A request
    that has timed out may still reach its handler, so every request must be safe to repeat.
    """
    if len(payload) > REQUEST_MAX_BYTES:
        raise LocalError(f"{len(payload)} bytes are more than {REQUEST_MAX_BYTES}", field="request", fix="split it")
    with trio.move_on_after(timeout_s):
        stream = await open_stream(node, protocol)
        completed = False
        try:
            await _send_all(stream, payload)
            status, response = await _receive_answer(stream)
            completed = True
        finally:
            if not completed:
                await stream.reset()
        if status == _Status.OK:
            return response
        if status not in _REFUSALS:
            raise Refusal("internal error", peer=node)
        raise _REFUSALS[_Status(status)](shortened(response.decode(errors="replace")), peer=node)
    raise PeerUnreachable(f"{base58(node)} did not answer {protocol} within {timeout_s:g} s")


async def answer(stream: Stream, protocol: str, handler: RequestHandler) -> None:
    """Serve one request on an inbound stream, and reset the stream if the peer misbehaves."""
    request: bytes | None = None
    with trio.move_on_after(REQUEST_TIMEOUT_S):
        request = await _receive_all(stream, REQUEST_MAX_BYTES)
    if request is None:
        await stream.reset()
        return
    reply: tuple[_Status, bytes] | None = None
    with trio.move_on_after(REQUEST_HANDLER_TIMEOUT_S) as timeout_scope:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_watch, stream, nursery.cancel_scope)
            reply = await _handle(stream.peer, protocol, request, handler)
            nursery.cancel_scope.cancel()
    if timeout_scope.cancelled_caught:
        _log.error("request_handler_slow", peer=base58(stream.peer), protocol=protocol)
        reply = _Status.INTERNAL, b""
    if reply is None:
        return  # the peer has abandoned the request
    status, body = reply
    await _send_all(stream, bytes([status]) + body)


async def _watch(stream: Stream, handler_scope: trio.CancelScope) -> None:
    """Cancel the handler if the peer abandons its request, so that it stops counting against the stream limit."""
    while not getattr(stream, "broken", False):  # noqa: ASYNC110 -- the muxer has no event for it
        await trio.sleep(REQUEST_WATCH_S)
    handler_scope.cancel()


async def _handle(peer: NodeId, protocol: str, request: bytes, handler: RequestHandler) -> tuple[_Status, bytes]:
    try:
        reply = await handler(peer, request)
    except Refusal as refusal:
        status = next(status for status, kind in _REFUSALS.items() if isinstance(refusal, kind))
        return status, shortened(str(refusal)).encode()
    except CyxError as error:
        _log.warning("request_failed", peer=base58(peer), protocol=protocol, cause=str(error))
        return _Status.INTERNAL, b""
    except Exception:
        # A bug in a handler must fail only this request.
        _log.exception("request_handler_raised", peer=base58(peer), protocol=protocol)
        return _Status.INTERNAL, b""
    if len(reply) > RESPONSE_MAX_BYTES:
        _log.error("response_oversized", peer=base58(peer), protocol=protocol, bytes=len(reply))
        return _Status.INTERNAL, b""
    return _Status.OK, reply


async def _send_all(stream: Stream, data: bytes) -> None:
    for frame in _frames(data):
        await stream.send(frame)
    await stream.close()


def _frames(data: bytes) -> Iterator[bytes]:
    for start in range(0, max(1, len(data)), FRAME_MAX_BYTES):
        yield data[start : start + FRAME_MAX_BYTES]


async def _receive_answer(stream: Stream) -> tuple[int, bytes]:
    data = await _receive_all(stream, RESPONSE_MAX_BYTES + 1)
    if not data:
        raise PeerUnreachable("the peer closed the stream without a response")
    return data[0], data[1:]


async def _receive_all(stream: Stream, max_bytes: int) -> bytes:
    buffer = bytearray()
    while (frame := await stream.receive()) is not None:
        buffer += frame
        if len(buffer) > max_bytes:
            await stream.reset()
            raise PeerUnreachable(f"the peer sent more than {max_bytes} bytes and was cut off")
    return bytes(buffer)
