"""Closes idle connections, so that a node with many past contacts can still accept and dial new ones.

A connection is idle while no stream is opened on it; gossip and pings do not count. Either side dials again when it
needs the other. Each report of a running contract protects its connection until the next one is overdue.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping
from collections.abc import Set as AbstractSet

import structlog
import trio

from ...protocol.units import NodeId
from ..limits.transport import TRIM_GRACE_S, TRIM_INTERVAL_S, TRIM_WATERMARKS

_log = structlog.get_logger()


def peers_to_close(connections: Collection[NodeId], idle_s: Mapping[NodeId, float]) -> list[NodeId]:
    """Choose the longest idle peers above the watermarks. `connections` has the peer of each connection."""
    counts = Counter(connections)
    remaining = len(connections)
    peers = []
    for peer in sorted(counts, key=lambda peer: -idle_s[peer]):
        if not any(remaining > watermark and idle_s[peer] >= limit_s for watermark, limit_s in TRIM_WATERMARKS.items()):
            break
        peers.append(peer)
        remaining -= counts[peer]
    return peers


class ConnectionTrimmer:
    """Trims one transport's connections. It runs no task while they are below the watermarks.

    `connections` returns the peer of each connection, and `needed_peers` those that must stay connected.
    """

    def __init__(
        self,
        connections: Callable[[], Collection[NodeId]],
        needed_peers: Callable[[], AbstractSet[NodeId]],
        disconnect: Callable[[NodeId], Awaitable[None]],
    ) -> None:
        self._connections = connections
        self._needed_peers = needed_peers
        self._disconnect = disconnect
        self._used_until_s: dict[NodeId, float] = {}
        self._is_running = False

    def record_use(self, peer: NodeId, protocol: str = "") -> None:
        """Record that a stream to or from a connected peer is being opened."""
        until_s = trio.current_time() + TRIM_GRACE_S.get(protocol, 0.0)
        self._used_until_s[peer] = max(until_s, self._used_until_s.get(peer, until_s))

    def on_connection(self, peer: NodeId, nursery: trio.Nursery | None) -> None:
        """Record a new connection, and start trimming in `nursery` if there are too many."""
        connections = self._connections()
        self._used_until_s = {node: self._used_until_s[node] for node in connections if node in self._used_until_s}
        self.record_use(peer)
        if len(connections) > min(TRIM_WATERMARKS) and not self._is_running and nursery is not None:
            self._is_running = True
            nursery.start_soon(self._trim, nursery)

    async def _trim(self, nursery: trio.Nursery) -> None:
        while len(connections := self._connections()) > min(TRIM_WATERMARKS):
            now_s = trio.current_time()
            for peer in self._needed_peers():
                self.record_use(peer)
            idle_s = {peer: now_s - self._used_until_s.setdefault(peer, now_s) for peer in connections}
            if peers := peers_to_close(connections, idle_s):
                _log.info("connections_trimmed", closed=len(peers), connections=len(connections))
            for peer in peers:
                nursery.start_soon(self._disconnect, peer)
            await trio.sleep(TRIM_INTERVAL_S)
        self._is_running = False
