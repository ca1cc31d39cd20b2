"""Sends messages between local processes, and tunnels peers' streams through them."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import msgspec
import structlog
import trio

from ...protocol.errors import CyxError, LocalError, PeerUnreachable
from ...protocol.limits.shared import FRAME_MAX_BYTES
from ...protocol.ports.transport import Stream
from ...protocol.units import NodeId
from .local_sockets import open_listener, open_stream, remove_listener
from .messages import End, Message, StreamFrame

if TYPE_CHECKING:
    from trio_typing import TaskStatus

M = TypeVar("M")
_LENGTH_BYTES = 4
_DECODER = msgspec.msgpack.Decoder(Message)
_LOST = "the connection to another cyxnode process of this identity was lost"
_log = structlog.get_logger()


class Channel:
    """One connection between two processes of the same user. When it is broken, its methods raise PeerUnreachable."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._buffer = bytearray()
        self._sending = trio.Lock()

    def __enter__(self) -> Channel:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def send(self, message: Message) -> None:
        """Send a message. Cancellation closes the channel, since part of the message may already be sent."""
        data = msgspec.msgpack.encode(message)
        async with self._sending:
            try:
                await self._stream.send_all(len(data).to_bytes(_LENGTH_BYTES, "big") + data)
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                raise PeerUnreachable(_LOST) from None
            except trio.Cancelled:
                self.close()
                raise

    async def receive(self) -> Message:
        """Receive the next message. Cancellation loses no data."""
        while len(self._buffer) < (end := _LENGTH_BYTES + int.from_bytes(self._buffer[:_LENGTH_BYTES], "big")):
            try:
                data = await self._stream.receive_some(FRAME_MAX_BYTES)
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                data = b""
            if not data:
                raise PeerUnreachable(_LOST)
            self._buffer += data
        body = self._buffer[_LENGTH_BYTES:end]
        self._buffer = self._buffer[end:]
        try:
            message: Message = _DECODER.decode(body)
        except msgspec.DecodeError as error:
            raise PeerUnreachable(f"{_LOST}: {error}") from None
        return message

    async def expect(self, kind: type[M]) -> M:
        message = await self.receive()
        if not isinstance(message, kind):
            raise PeerUnreachable(f"{_LOST}: it sent {type(message).__name__}")
        return message

    async def wait_closed(self) -> None:
        """Wait until the other side closes a channel on which it sends no more messages."""
        with suppress(PeerUnreachable):
            await self.receive()

    def close(self) -> None:
        with suppress(OSError):
            self._stream.socket.shutdown(socket.SHUT_RDWR)  # also where a forked child holds a copy
        self._stream.socket.close()


class ChannelStream:
    """A guest's `Stream` to a peer, whose frames the host forwards."""

    def __init__(self, channel: Channel, peer: NodeId, first_frame: bytes | None = None) -> None:
        self._channel = channel
        self.peer = peer
        self._first = first_frame
        self._sent_end = self._received_end = False

    async def send(self, frame: bytes) -> None:
        if len(frame) > FRAME_MAX_BYTES:
            raise LocalError(f"{len(frame)} bytes are more than {FRAME_MAX_BYTES}", field="frame", fix="split it")
        await self._channel.send(StreamFrame(frame))

    async def receive(self) -> bytes | None:
        if self._first is not None:
            first_frame = self._first
            self._first = None
            return first_frame
        if not self._received_end:
            try:
                message = await self._channel.receive()
            except PeerUnreachable:
                self._channel.close()
                raise
            if isinstance(message, StreamFrame):
                return message.data
            self._received_end = True
            self._close_when_over()
        return None

    async def close(self) -> None:
        if not self._sent_end:
            with suppress(PeerUnreachable):
                await self._channel.send(End())
            self._sent_end = True
            self._close_when_over()

    async def reset(self) -> None:
        self._channel.close()

    def _close_when_over(self) -> None:
        if self._sent_end and self._received_end:
            self._channel.close()


async def relay(channel: Channel, stream: Stream) -> None:
    """Carry frames in both directions until the guest closes the channel or the peer's stream breaks."""

    async def from_peer(scope: trio.CancelScope) -> None:
        try:
            while (frame := await stream.receive()) is not None:
                await channel.send(StreamFrame(frame))
            await channel.send(End())
        except CyxError:
            scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(from_peer, nursery.cancel_scope)
        with suppress(CyxError):
            while True:
                message = await channel.receive()
                await (stream.send(message.data) if isinstance(message, StreamFrame) else stream.close())
        nursery.cancel_scope.cancel()


async def connect(path: Path) -> Channel:
    """Open a channel to the socket at `path`. Raises PeerUnreachable if nothing listens there."""
    try:
        return Channel(await open_stream(path))
    except OSError as error:
        raise PeerUnreachable(f"{_LOST}: {error.strerror}") from None


async def listen(path: Path, serve: Callable[[Channel], Awaitable[None]], task_status: TaskStatus[None]) -> None:
    """Serve connections until cancelled. The caller holds the lock that entitles it to `path`."""

    async def handle_connection(stream: trio.SocketStream) -> None:
        try:
            with Channel(stream) as channel:
                if await local.admits(stream):
                    await serve(channel)
        except CyxError as error:
            _log.info("local_call_ended", cause=str(error))
        except Exception:
            # A bug in a handler must end only this call.
            _log.exception("local_call_raised")

    try:
        local = await open_listener(path)
    except OSError as error:  # a program that runs alone does not need one
        _log.warning("other processes of this identity cannot reach this one", path=str(path), cause=str(error))
        task_status.started()
        await trio.sleep_forever()
    try:
        task_status.started()
        await trio.serve_listeners(handle_connection, [local.listener])
    finally:
        local.listener.socket.close()
        remove_listener(path)
