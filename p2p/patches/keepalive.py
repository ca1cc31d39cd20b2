"""Detects dead connections, such as those to a frozen process or a sleeping machine.

- A new connection is pinged at once, because `window.py` needs its round-trip time.
- After PING_AFTER_S of silence, the peer gets a yamux ping, which every libp2p implementation answers.
- After CONNECTION_SILENCE_MAX_S of silence, the connection is closed, before presence gives up on the peer.
- A peer that keeps reading our backlog counts as alive, since the ping is queued behind that backlog.
- Among several connections with a peer, the newest direct one is used. An older one may predate the peer's restart.
- A suspension of this process counts as only one interval, since data that arrived meanwhile is still unread.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING, Any

import structlog
import trio
from libp2p.connection_types import ConnectionType
from libp2p.network.swarm import Swarm
from libp2p.security.secure_session import SecureSession
from libp2p.stream_muxer.yamux import yamux

from ...protocol.causes import shortened
from ...protocol.limits.shared import SHUTDOWN_TIMEOUT_S
from ..limits.transport import CONNECTION_SILENCE_MAX_S, PING_AFTER_S, PING_INTERVAL_S

if TYPE_CHECKING:
    from .attributes import Patches

_log = structlog.get_logger()


class KeepaliveAction(Enum):
    """The action that a keepalive check calls for."""

    NOTHING = "nothing"
    ASK = "ask"
    HANG_UP = "hang up"


@dataclass(slots=True)
class SilenceTimer:
    """Measures a peer's silence at checks every PING_INTERVAL_S. The caller passes the current time."""

    checked_at_s: float
    heard_at_s: float
    silent_s: float = 0.0

    def look(self, now_s: float, heard_at_s: float) -> KeepaliveAction:
        """Update the timer with the arrival time of the last byte, and return the action to take."""
        elapsed_s = now_s - self.checked_at_s
        self.checked_at_s = now_s
        if heard_at_s > self.heard_at_s:
            self.heard_at_s = heard_at_s
            self.silent_s = 0.0
            return KeepaliveAction.NOTHING
        self.silent_s += min(elapsed_s, PING_INTERVAL_S)
        if self.silent_s >= CONNECTION_SILENCE_MAX_S:
            return KeepaliveAction.HANG_UP
        return KeepaliveAction.ASK if self.silent_s >= PING_AFTER_S else KeepaliveAction.NOTHING


def detect_dead_connections(patches: Patches) -> None:
    """Replace the library's round-trip measurement with a keepalive loop, and prefer a peer's newest connection.

    The library's pings never close a connection, so a peer that has vanished stays connected. Among several connections
    it prefers the one with the most streams, which may be dead. This can go when the library closes a silent connection
    after a configurable time.
    """
    read: Any = SecureSession.read

    async def timestamped_read(self: Any, n: int | None = None) -> bytes:
        data: bytes = await read(self, n)
        self.heard_at_s = trio.current_time()
        return data

    async def keepalive_loop(self: Any) -> None:
        await self.event_started.wait()  # An earlier write would keep the fast path from being installed.
        started_s = trio.current_time()
        with trio.move_on_after(PING_INTERVAL_S):
            await _send_ping(self)
        silence = SilenceTimer(started_s, started_s)
        while not self.event_shutting_down.is_set():
            with trio.move_on_after(PING_INTERVAL_S):
                await self.event_shutting_down.wait()
                return
            action = silence.look(trio.current_time(), getattr(self.secured_conn, "heard_at_s", started_s))
            if action is KeepaliveAction.HANG_UP:
                await _disconnect(self, silence.silent_s)
            elif action is KeepaliveAction.ASK:
                with trio.move_on_after(PING_INTERVAL_S):
                    await _send_ping(self)

    def newest_connection(self: Any, connections: list[Any]) -> Any:
        direct = [connection for connection in connections if connection.get_connection_type() == ConnectionType.DIRECT]
        return (direct or connections)[-1]

    patches.set(Swarm, "_best_connection", newest_connection)
    patches.set(SecureSession, "read", timestamped_read)
    patches.set(yamux.Yamux, "_measure_rtt_loop", keepalive_loop)


async def _send_ping(connection: Any) -> None:
    connection._ping_id = (connection._ping_id + 1) & 0xFFFF_FFFF
    connection._ping_sent_time = trio.current_time()
    ping = struct.pack(yamux.YAMUX_HEADER_FORMAT, 0, yamux.TYPE_PING, yamux.FLAG_SYN, 0, connection._ping_id)
    try:
        await connection._write_frame(ping)
    except Exception as error:
        # The connection is broken, which its reader will also notice.
        _log.debug("pulse_failed", peer=str(connection.peer_id), cause=shortened(repr(error), 200))


async def _disconnect(connection: Any, silent_s: float) -> None:
    _log.info("peer_silent", peer=str(connection.peer_id), seconds=round(silent_s))
    with trio.CancelScope(shield=True, deadline=trio.current_time() + SHUTDOWN_TIMEOUT_S):
        await connection._cleanup_on_error()
