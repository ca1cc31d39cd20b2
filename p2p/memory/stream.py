"""An in-memory `Stream` with the same limits and closing behaviour as a framed libp2p stream.

Frames arrive in order after the link's delay. Unread bytes are limited, so a slow reader blocks its sender, for at most
WINDOW_WAIT_S.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import trio

from ...protocol.errors import PeerUnreachable
from ...protocol.units import NodeId
from ..limits.transport import MEMORY_WINDOW_BYTES, WINDOW_WAIT_S
from ..streams.ends import StreamState

Post = Callable[[Callable[[], None]], None]  # runs an action at the other end, after the delay and in order
Meter = Callable[[NodeId, NodeId, bytes], None]  # called with the sender, receiver and contents of each frame


class MemoryStream(StreamState):
    """One end of an in-memory stream. Create both ends with `pair`."""

    def __init__(self, peer: NodeId, post: Post, meter: Callable[[bytes], None]) -> None:
        super().__init__(peer)
        self._post = post
        self._meter = meter
        self._other: MemoryStream
        self._arrived: deque[bytes | None] = deque()
        self._unread_bytes = 0
        self._waiters = trio.lowlevel.ParkingLot()

    @staticmethod
    def pair(near: NodeId, far: NodeId, to_near: Post, to_far: Post, meter: Meter) -> tuple[MemoryStream, MemoryStream]:
        """Create a stream, and return the ends that belong to `near` and to `far`."""
        near_end = MemoryStream(far, to_far, lambda frame: meter(near, far, frame))
        far_end = MemoryStream(near, to_near, lambda frame: meter(far, near, frame))
        near_end._other = far_end
        far_end._other = near_end
        return near_end, far_end

    async def send(self, frame: bytes) -> None:
        """Send one frame, waiting for the reader when the window is full."""
        async with self._sending:
            self._check_sendable(frame)
            if not self._fits_window(len(frame)):
                await self._wait_for_window(len(frame))
            data = bytes(frame)
            self._other._unread_bytes += len(data)
            self._meter(data)
            self._post(lambda: self._other._arrive(data))

    async def receive(self) -> bytes | None:
        """Return the next frame, or None after the peer's clean end."""
        if self._arrived or self._received_end or self._broken:  # Otherwise the wait below is the checkpoint.
            await trio.lowlevel.checkpoint()
        while not self._received_end:
            if self._arrived:
                frame = self._arrived.popleft()
                if frame is not None:
                    self._unread_bytes -= len(frame)
                    self._other._notify()
                    return frame
                self._received_end = True
            elif self._broken:
                raise PeerUnreachable("the peer closed the stream early")
            else:
                await self._waiters.park()
        return None

    async def close(self) -> None:
        """End our side cleanly; a broken stream stays broken."""
        async with self._sending:
            if not (self._sent_end or self._broken):
                self._sent_end = True
                self._post(lambda: self._other._arrive(None))

    async def reset(self) -> None:
        """Break the stream at both ends; never raises."""
        self.break_off()
        self._post(self._other.break_off)

    def break_off(self) -> None:
        """Mark this end as broken. Frames that have already arrived can still be read."""
        self._broken = True
        self._notify()

    def _fits_window(self, count: int) -> bool:
        """Return whether a frame of `count` bytes can be sent now."""
        unread_bytes = self._other._unread_bytes
        return not self._broken and (not unread_bytes or unread_bytes + count <= MEMORY_WINDOW_BYTES)

    async def _wait_for_window(self, count: int) -> None:
        with trio.move_on_after(WINDOW_WAIT_S):
            while not self._broken:
                if self._fits_window(count):
                    return
                await self._waiters.park()
        await self.reset()
        raise PeerUnreachable("the stream is broken, or its reader too slow")

    def _arrive(self, frame: bytes | None) -> None:
        if not self._broken:
            self._arrived.append(frame)
            self._notify()

    def _notify(self) -> None:
        if self._waiters:
            self._waiters.unpark_all()
