"""Limits each peer's inbound streams, across all protocols.

py-libp2p has only one total for inbound and outbound streams, which a single peer could exhaust with idle streams.
"""

from __future__ import annotations

from collections import Counter

from libp2p.rcmgr import Direction, ResourceLimits, ResourceManager

from ...protocol.bounded_dict import count_down
from ..limits.transport import STREAMS_OF_ANY_KIND_MAX, STREAMS_SHARE


class HostResources(ResourceManager):
    """A resource manager that limits each peer to a share of the free inbound streams."""

    def __init__(self, connections_max: int) -> None:
        # Every connection is counted twice while it is upgraded; our own bounds are reached first.
        # Degradation would lower the limits whenever they are hit: a flood would shut out ever more of the others.
        super().__init__(
            limits=ResourceLimits(max_connections=4 * connections_max, max_streams=2 * STREAMS_OF_ANY_KIND_MAX),
            enable_metrics=False,
            enable_memory_limits=False,
            enable_graceful_degradation=False,
            enable_circuit_breaker=False,
        )
        self._inbound: Counter[str] = Counter()

    def acquire_stream(self, peer_id: str, direction: Direction) -> bool:
        """Reserve a stream, or return False if a limit is reached. The caller must release it."""
        if direction is not Direction.INBOUND:
            return super().acquire_stream(peer_id, direction)
        if STREAMS_SHARE * self._inbound[peer_id] >= STREAMS_OF_ANY_KIND_MAX - self._inbound.total():
            return False
        acquired = super().acquire_stream(peer_id, direction)
        if acquired:
            self._inbound[peer_id] += 1
        return acquired

    def release_stream(self, peer_id: str, direction: Direction) -> None:
        """Release the reservation of a stream that has ended."""
        super().release_stream(peer_id, direction)
        if direction is Direction.INBOUND:
            count_down(self._inbound, peer_id)
