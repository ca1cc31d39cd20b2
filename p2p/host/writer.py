"""The sending half of a fast connection, which encrypts yamux frames and writes them without blocking.

There is no checkpoint between encrypting and sending, so cancellation never leaves a partial frame. If the socket is
full, one task flushes the backlog in order, coalescing frames into as few packets as possible. The connection ends if
the socket accepts nothing for CONNECTION_WRITE_TIMEOUT_S.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Awaitable, Callable
from socket import socket as PlainSocket

import structlog
import trio
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.security.noise.io import MAX_PLAINTEXT_LENGTH

from ..limits.transport import CONNECTION_WRITE_TIMEOUT_S

_log = structlog.get_logger()
_COALESCED_BYTES = 4 * MAX_PLAINTEXT_LENGTH


def plain_socket(socket: trio.socket.SocketType) -> PlainSocket:
    """Return the non-blocking socket inside trio's.

    `os.read` and `os.write` would not take its descriptor on Windows.
    """
    inner: PlainSocket = socket._sock  # type: ignore[attr-defined]
    return inner


class FrameWriter:
    """Writes the frames of one connection.

    `encrypt` turns up to MAX_PLAINTEXT_LENGTH bytes into one Noise packet. `spawn` starts a task that ends with the
    connection.
    """

    def __init__(
        self,
        encrypt: Callable[[bytes], bytes],
        socket: trio.socket.SocketType,
        spawn: Callable[[Callable[[], Awaitable[None]]], None],
    ) -> None:
        self._encrypt = encrypt
        self._socket = socket
        self._spawn = spawn
        self._unsent = b""
        self._frames: deque[bytes] = deque()
        self._frame_bytes = 0
        self._flushing = self._broken = False
        self.moved_at_s = -math.inf  # the last time that the socket accepted part of the backlog
        self._progress = trio.Event()

    @property
    def backlog(self) -> int:
        """The number of bytes that are waiting to be written."""
        return len(self._unsent) + self._frame_bytes

    def put(self, frame: bytes) -> None:
        """Send or queue a frame. Raises ConnectionClosedError if the connection is broken."""
        if self._broken:
            raise ConnectionClosedError("the connection is closed for sending", transport="tcp")
        if self._flushing:
            self._frames.append(frame)
            self._frame_bytes += len(frame)
            return
        self._unsent = self._send(self._seal(frame))
        if self._unsent:
            self._flushing = True
            self._spawn(self._flush)

    async def room(self, backlog_max: int) -> None:
        """Wait until the backlog is at most `backlog_max` bytes, or the connection is broken."""
        while self.backlog > backlog_max and not self._broken:
            await self._progress.wait()

    def _seal(self, plaintext: bytes) -> bytes:
        if len(plaintext) <= MAX_PLAINTEXT_LENGTH:
            packet = self._encrypt(plaintext)
            return len(packet).to_bytes(2, "big") + packet
        offsets = range(0, len(plaintext), MAX_PLAINTEXT_LENGTH)
        return b"".join(self._seal(plaintext[start : start + MAX_PLAINTEXT_LENGTH]) for start in offsets)

    def _send(self, packets: bytes) -> bytes:
        """Write as much as the socket accepts, and return the remainder."""
        try:
            return packets[plain_socket(self._socket).send(packets) :]
        except BlockingIOError:
            return packets
        except OSError as error:
            self._mark_broken()
            raise ConnectionClosedError(f"could not send: {error}", transport="tcp") from error

    async def _flush(self) -> None:
        try:
            while self.backlog:
                if not self._unsent:
                    self._unsent = self._send(self._seal(self._pop_coalesced()))
                    self._wake()
                    continue
                with trio.fail_after(CONNECTION_WRITE_TIMEOUT_S):
                    await trio.lowlevel.wait_writable(self._socket.fileno())
                self._unsent = self._send(self._unsent)
                self.moved_at_s = trio.current_time()
                self._wake()
            self._flushing = False
        except trio.TooSlowError:
            _log.warning("peer_stopped_reading", waiting_bytes=self.backlog)
            self._socket.close()  # wakes the reader, which ends the connection
        except (ConnectionClosedError, OSError, trio.ClosedResourceError):
            pass  # the reader sees the same end and cleans up
        finally:
            if self._flushing:
                self._mark_broken()

    def _pop_coalesced(self) -> bytes:
        frames = []
        size = 0
        while self._frames and size < _COALESCED_BYTES:
            frame = self._frames.popleft()
            size += len(frame)
            frames.append(frame)
        self._frame_bytes -= size
        return b"".join(frames)

    def _mark_broken(self) -> None:
        self._broken = True
        self._unsent = b""
        self._frame_bytes = 0
        self._frames.clear()
        self._wake()

    def _wake(self) -> None:
        self._progress.set()
        self._progress = trio.Event()
