"""The receiving half of a fast connection, which decrypts and handles all available data in one pass.

It replaces the secure session from which py-libp2p's yamux reads. Data frames and window updates without flags are
handled here, and all other frames are passed to the library unchanged. If a stream has a sink, its data goes to that
callback in the reader's task, and the callback must release the window. Other data goes to the library's buffers.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Protocol

import trio
from libp2p.io.exceptions import IncompleteReadError
from libp2p.network.connection.exceptions import RawConnError
from libp2p.stream_muxer.exceptions import MuxedStreamError
from libp2p.stream_muxer.yamux import yamux

from ..limits.transport import CONNECTION_READ_BYTES, WINDOW_WAIT_S
from .writer import plain_socket

Sink = Callable[[bytes], None]
HEADER = struct.Struct(yamux.YAMUX_HEADER_FORMAT)
_DATA_MAX = 2 * yamux.MAX_MESSAGE_SIZE  # larger data frames are legal but rare: the library takes them
_DRAIN_YIELDS_MAX = 64


class Muxer(Protocol):
    """The part of a yamux connection that a `FrameReader` uses."""

    streams: dict[int, Any]
    stream_buffers: dict[int, bytearray]
    stream_events: dict[int, trio.Event]

    @property
    def moved_at_s(self) -> float: ...
    def send_now(self, frame: bytes) -> None: ...


class FrameReader:
    """Reads the frames of one connection. `decrypt` decrypts one Noise packet, and raises if it is forged."""

    def __init__(
        self, connection: Muxer, session: Any, socket: trio.socket.SocketType, decrypt: Callable[[bytes], bytes]
    ) -> None:
        self._connection = connection
        self._session = session
        self._socket = socket
        self._decrypt = decrypt
        self._ciphertext = bytearray()
        self._plaintext = bytearray(session._drain(None))
        self._remaining_body_bytes = 0
        self._library_frame_is_next = False
        self._deadline = math.inf
        self._heard_at_s = -math.inf
        self._sinks: dict[int, Sink] = {}

    @property
    def heard_at_s(self) -> float:
        """The last time that the peer sent data or read part of our backlog."""
        return max(self._heard_at_s, self._connection.moved_at_s)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._session, name)

    @contextmanager
    def sink(self, stream: Any, sink: Sink) -> Iterator[None]:
        """Pass the data of `stream` to `sink`, starting with any that is buffered. `sink` must not raise."""
        buffer = self._connection.stream_buffers.get(stream.stream_id)
        if buffer:
            data = bytes(buffer)
            buffer.clear()
            sink(data)
        self._sinks[stream.stream_id] = sink
        try:
            yield
        finally:
            del self._sinks[stream.stream_id]

    async def read(self, n: int) -> bytes:
        """Return the next header, or up to `n` bytes of the body, of a frame that the library must handle."""
        while True:
            if self._remaining_body_bytes:
                if len(self._plaintext) >= (count := min(n, self._remaining_body_bytes)):
                    self._remaining_body_bytes -= count
                    return self._consume(count)
            else:
                self._handle_frames()
                if self._library_frame_is_next:
                    self._library_frame_is_next = False
                    header = self._consume(HEADER.size)
                    _, kind, flags, stream_id, length = HEADER.unpack(header)
                    self._remaining_body_bytes = length if kind == yamux.TYPE_DATA else 0
                    if flags & yamux.FLAG_RST or kind == yamux.TYPE_GO_AWAY:
                        await self._let_readers_drain(stream_id)
                    return header
            await self._receive()

    async def _let_readers_drain(self, stream_id: int) -> None:
        """Yield a few times so that readers can drain a stream's buffer, or all buffers for stream 0.

        The library discards a buffer when its stream ends, and the data and the end may have arrived in one packet.
        """
        buffers = self._connection.stream_buffers
        for _ in range(_DRAIN_YIELDS_MAX):
            if not (any(buffers.values()) if stream_id == 0 else buffers.get(stream_id)):
                return
            await trio.lowlevel.checkpoint()

    def _consume(self, count: int) -> bytes:
        data = bytes(self._plaintext[:count])
        del self._plaintext[:count]
        self._deadline = math.inf
        return data

    def _handle_frames(self) -> None:
        """Handle all complete frames up to the first that is for the library, which sets `_library_frame_is_next`."""
        buffer = self._plaintext
        offset = 0
        streams = self._connection.streams
        while len(buffer) - offset >= HEADER.size:
            _, kind, flags, stream_id, length = HEADER.unpack_from(buffer, offset)
            body_offset = offset + HEADER.size
            if kind == yamux.TYPE_DATA and not flags and length <= _DATA_MAX:
                if len(buffer) - body_offset < length:
                    break
                if (stream := streams.get(stream_id)) is not None:
                    self._deliver(stream, bytes(buffer[body_offset : body_offset + length]))
                offset = body_offset + length
            elif kind == yamux.TYPE_WINDOW_UPDATE and not flags:
                if (stream := streams.get(stream_id)) is not None:
                    stream.send_window += length
                offset = body_offset
            else:
                self._library_frame_is_next = True
                break
        if offset:
            del buffer[:offset]
            self._deadline = math.inf

    def _deliver(self, stream: Any, data: bytes) -> None:
        connection = self._connection
        stream_id = stream.stream_id
        try:
            stream.recv_window -= len(data)
        except MuxedStreamError:  # the patch `window_overrun`: the stream is broken, its reader must notice
            if (event := connection.stream_events.get(stream_id)) is not None:
                event.set()
            return
        sink = self._sinks.get(stream_id)
        if sink is not None:
            sink(data)
        elif stream_id in connection.stream_buffers:
            connection.stream_buffers[stream_id].extend(data)
            connection.stream_events[stream_id].set()

    def release_window(self, stream: Any, count: int) -> None:
        """Open the window again for `count` bytes that a sink has handled, half a window at a time."""
        stream._pending_recv_release += count
        if stream._pending_recv_release * 2 >= stream.target_recv_window:
            increment = stream._pending_recv_release
            stream._pending_recv_release = 0
            stream.recv_window += increment
            self._connection.send_now(HEADER.pack(0, yamux.TYPE_WINDOW_UPDATE, 0, stream.stream_id, increment))

    async def _receive(self) -> None:
        """Read from the socket and decrypt all complete packets.

        Raises TooSlowError if a frame stays incomplete for WINDOW_WAIT_S.
        """
        if self._deadline == math.inf and (self._ciphertext or self._plaintext or self._remaining_body_bytes):
            self._deadline = trio.current_time() + WINDOW_WAIT_S
        try:
            with trio.fail_at(self._deadline):
                await trio.lowlevel.wait_readable(self._socket.fileno())
            received = plain_socket(self._socket).recv(CONNECTION_READ_BYTES)
        except BlockingIOError:
            return
        except (OSError, trio.ClosedResourceError) as error:
            raise RawConnError(f"connection closed: {error}") from error
        if not received:
            await self._let_readers_drain(0)
            unfinished = len(self._ciphertext) + len(self._plaintext) + self._remaining_body_bytes
            raise IncompleteReadError("the peer has closed the connection", HEADER.size, unfinished)
        self._heard_at_s = trio.current_time()
        ciphertext = self._ciphertext
        offset = 0
        ciphertext += received
        while len(ciphertext) - offset > 2:
            end = offset + 2 + (ciphertext[offset] << 8 | ciphertext[offset + 1])
            if end > len(ciphertext):
                break
            self._plaintext += self._decrypt(bytes(ciphertext[offset + 2 : end]))
            offset = end
        del ciphertext[:offset]
