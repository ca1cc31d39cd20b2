"""Grows a stream's receive window until it fills the line, within a memory budget.

A stream carries at most one window per round trip. Its window starts at 256 KiB, and doubles whenever half of it is
read within two round trips, so a slow line or a slow reader keeps a small one. All growth in a process comes from
WINDOW_GROWTH_MAX_BYTES, and returns there when the stream's buffer is dropped. A stream that gets none is only slower.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary

import trio
from libp2p.stream_muxer.yamux import yamux

from ..limits.transport import (
    ROUND_TRIP_MIN_S,
    STREAM_WINDOW_MAX_BYTES,
    STREAMS_SHARE,
    WINDOW_GROWTH_MAX_BYTES,
    WINDOW_UPDATE_BYTES,
)

if TYPE_CHECKING:
    from .attributes import Patches


@dataclass(slots=True)
class _Growth:
    """The bytes added to one stream's window, and those read since `since_s`."""

    since_s: float
    read_bytes: int = 0
    added_bytes: int = 0


class WindowBudget:
    """Decides by how much the windows of yamux streams grow. A peer may have a third as much as remains free."""

    def __init__(self) -> None:
        self._streams = WeakKeyDictionary[Any, _Growth]()

    def grow(self, stream: Any, read_bytes: int, now_s: float) -> int:
        """Record a read, raise the stream's target window if that limits it, and return the increase."""
        growth = self._streams.setdefault(stream, _Growth(now_s))
        growth.read_bytes += read_bytes
        window: int = stream.target_recv_window
        if 2 * growth.read_bytes < window:
            return 0
        increase = 0
        if now_s - growth.since_s < 2 * max(stream.conn.rtt(), ROUND_TRIP_MIN_S):
            increase = min(window, STREAM_WINDOW_MAX_BYTES - window, self._available_bytes(stream.conn.peer_id))
        growth.since_s = now_s
        growth.read_bytes = 0
        growth.added_bytes += increase
        stream.target_recv_window += increase
        return increase

    def _available_bytes(self, peer: object) -> int:
        free_bytes = WINDOW_GROWTH_MAX_BYTES
        peer_bytes = 0
        for reference in self._streams.keyrefs():  # This is a copy, since another thread may run a host too.
            stream = reference()
            if stream is not None and stream.stream_id in stream.conn.stream_buffers:
                added_bytes = self._streams[stream].added_bytes
                free_bytes -= added_bytes
                if stream.conn.peer_id == peer:
                    peer_bytes += added_bytes
        return max(0, (free_bytes - STREAMS_SHARE * peer_bytes) // (1 + STREAMS_SHARE))


def batch_window_updates(patches: Patches) -> None:
    """Send window updates in batches instead of after every read, and grow the window with them.

    The update is shielded, so a cancelled read still returns the data that it took from the buffer.

    The library sends an encrypted frame even after a read of one byte, and lets every stream's window grow to 16 MiB.
    This can go when it batches the updates of small reads, and limits the windows of all streams together.
    """
    budget = WindowBudget()

    async def batched_update(self: Any, *, bytes_read: int = 0) -> None:
        self._pending_recv_release += bytes_read
        if self._pending_recv_release < min(self.target_recv_window // 2, WINDOW_UPDATE_BYTES):
            return
        increment = self._pending_recv_release + budget.grow(self, self._pending_recv_release, trio.current_time())
        self._pending_recv_release = 0
        self.recv_window += increment
        with trio.CancelScope(shield=True):  # bounded by whole_write
            await self.send_window_update(increment, skip_lock=True)

    def keep_shortest(self: Any, round_trip_s: float) -> None:
        # A ping that has waited behind data would enlarge the window, and with it that backlog.
        self._shortest_rtt_s = min(round_trip_s, getattr(self, "_shortest_rtt_s", 0.0) or round_trip_s)

    patches.set(yamux.YamuxStream, "_auto_tune_and_send_window_update", batched_update)
    patches.set(yamux.Yamux, "_rtt", property(lambda self: self._shortest_rtt_s, keep_shortest))
