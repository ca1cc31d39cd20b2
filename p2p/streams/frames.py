"""Sends frames over a byte stream, and distinguishes a clean close from a broken stream.

The format is in `frame_cutter.py`. Muxers do not reliably report a dead peer or a reset, so a stream that ends without
END counts as broken. So does one that is silent for STREAM_IDLE_TIMEOUT_S, which keepalives prevent for a healthy peer.
"""

from __future__ import annotations

from typing import Protocol

import structlog
import trio

from ...protocol.errors import PeerUnreachable, RemoteError
from ...protocol.limits.shared import STREAM_IDLE_TIMEOUT_S
from ...protocol.units import NodeId, base58
from ..limits.transport import RESET_TIMEOUT_S
from .ends import StreamState
from .frame_cutter import FrameCutter, Signal, framed

_log = structlog.get_logger()
_READ_BYTES = 64 * 1024


class ByteStream(Protocol):
    """The muxed stream under a `FramedStream`. All methods but `reset` raise PeerUnreachable if it is broken."""

    async def read(self, count: int) -> bytes:
        """Read between 1 and `count` bytes, or b'' at the end. Cancellation loses no data."""

    async def write(self, data: bytes) -> None: ...
    async def close_write(self) -> None: ...
    async def release(self) -> None:
        """Free the stream's resources after both directions have closed."""

    async def reset(self) -> None: ...
    @property
    def broken(self) -> bool:
        """Whether the peer has reset the stream, as far as known without reading."""


class FramedStream(StreamState):
    """A `Stream` (see ports) over a ByteStream. One task may send while another receives."""

    def __init__(self, peer: NodeId, raw: ByteStream) -> None:
        super().__init__(peer)
        self._raw = raw
        self._cutter = FrameCutter()

    @property
    def broken(self) -> bool:
        """Whether the stream is known to be broken, by either side."""
        return self._broken or self._raw.broken

    async def send(self, frame: bytes) -> None:
        """Send one frame; a cancelled send resets the stream, since half a frame may be on its way."""
        async with self._sending:
            self._check_sendable(frame)
            await self._write(framed(frame))

    async def receive(self) -> bytes | None:
        """Return the next frame, or None after the peer's clean end."""
        while not self._received_end:
            match await self._next():
                case Signal.END:
                    self._received_end = True
                    await self._release_when_over()
                case Signal.KEEPALIVE:
                    pass
                case frame:
                    return frame
        return None

    async def close(self) -> None:
        """End our side cleanly; a stream that is already broken stays so, silently."""
        async with self._sending:
            if self._sent_end or self._broken:
                return
            try:
                await self._write(Signal.END.value)
                await self._raw.close_write()
            except PeerUnreachable:
                return
            self._sent_end = True
        await self._release_when_over()

    async def reset(self) -> None:
        """Break the stream at once; never raises."""
        self._broken = True
        with trio.CancelScope(shield=True, deadline=trio.current_time() + RESET_TIMEOUT_S):
            await self._raw.reset()

    async def keep_alive(self) -> None:
        """Send a keepalive, unless a frame is being sent, which has the same effect."""
        if self._sending.locked() or self._sent_end or self._broken:
            return
        async with self._sending:
            try:
                await self._write(Signal.KEEPALIVE.value)
            except PeerUnreachable:
                self._broken = True

    async def _write(self, data: bytes) -> None:
        if self._broken:
            raise PeerUnreachable("the stream is broken")
        try:
            await self._raw.write(data)
        except BaseException:
            await self.reset()
            raise

    async def _next(self) -> bytes | Signal:
        try:
            while (frame := self._cutter.take()) is None:
                self._cutter.add(await self._read())
        except RemoteError as error:
            _log.warning("frame_oversized", peer=base58(self._peer), cause=str(error))
            await self.reset()
            raise PeerUnreachable(f"{error} and was cut off") from None
        return frame

    async def _read(self) -> bytes:
        """Read at least one byte, or raise PeerUnreachable."""
        if self._broken:
            raise PeerUnreachable("the stream is broken")
        with trio.move_on_after(STREAM_IDLE_TIMEOUT_S) as timeout_scope:
            data = await self._raw.read(_READ_BYTES)
        if not timeout_scope.cancelled_caught and data:
            return data
        await self.reset()
        if timeout_scope.cancelled_caught:
            raise PeerUnreachable(f"timeout: the peer was silent for {STREAM_IDLE_TIMEOUT_S:.0f} s")
        raise PeerUnreachable("the peer closed the stream early")

    async def _release_when_over(self) -> None:
        if self._sent_end and self._received_end:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + RESET_TIMEOUT_S):
                await self._raw.release()
