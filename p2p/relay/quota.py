"""A relay's limits on reservations, circuits and bandwidth. The caller passes the current time.

- Reservations last RELAY_RESERVATION_S, and are limited in total and per host. Loopback is not exempt, since only tests
  relay for their own machine.
- A circuit can lead only to a node with a reservation, so a relay cannot be used to dial third parties.
- Circuits are limited in total, per target and per source, and share RELAY_BYTES_PER_S. There is no byte limit per
  circuit, since it would break honest transfers and an attacker would simply open another circuit.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field

from ...protocol.bounded_dict import count_down
from ...protocol.units import NodeId
from ..limits.reach import (
    RELAY_BYTES_PER_S,
    RELAY_CIRCUITS_MAX,
    RELAY_CIRCUITS_PER_SOURCE,
    RELAY_CIRCUITS_PER_TARGET,
    RELAY_RESERVATION_S,
    RELAY_RESERVATIONS_MAX,
    RELAY_RESERVATIONS_PER_HOST,
)


@dataclass(slots=True)
class RelayQuota:
    """Tracks the reservations, circuits and bandwidth of one relay."""

    _reservations: dict[NodeId, tuple[str, float]] = field(default_factory=dict)
    _targets: Counter[NodeId] = field(default_factory=Counter)
    _sources: Counter[NodeId] = field(default_factory=Counter)
    _busy_until_s: float = 0.0

    def reserve(self, node: NodeId, host: str, now_s: float) -> str:
        """Grant or renew a reservation and return "", or return why it is refused."""
        self._expire(now_s)
        other_hosts = [holder_host for holder, (holder_host, _) in self._reservations.items() if holder != node]
        if len(other_hosts) >= RELAY_RESERVATIONS_MAX:
            return "total"
        if other_hosts.count(host) >= RELAY_RESERVATIONS_PER_HOST:
            return "host"
        self._reservations[node] = host, now_s + RELAY_RESERVATION_S
        return ""

    def cancel(self, node: NodeId) -> None:
        """Remove the reservation of a node that has disconnected."""
        self._reservations.pop(node, None)

    def holders(self, now_s: float) -> list[NodeId]:
        """Return the nodes that have a valid reservation."""
        self._expire(now_s)
        return list(self._reservations)

    def open_circuit(self, source: NodeId, target: NodeId, now_s: float) -> str:
        """Count a new circuit and return "", or return why it is refused."""
        self._expire(now_s)
        if target not in self._reservations:
            return "reservation"
        if self._targets.total() >= RELAY_CIRCUITS_MAX:
            return "total"
        if self._targets[target] >= RELAY_CIRCUITS_PER_TARGET:
            return "target"
        if self._sources[source] >= RELAY_CIRCUITS_PER_SOURCE:
            return "source"
        self._targets[target] += 1
        self._sources[source] += 1
        return ""

    def close_circuit(self, source: NodeId, target: NodeId) -> None:
        """Stop counting a circuit that has ended."""
        count_down(self._targets, target)
        count_down(self._sources, source)

    @property
    def circuits(self) -> int:
        """The number of established and pending circuits."""
        return self._targets.total()

    def delay_s(self, count: int, now_s: float) -> float:
        """Charge `count` bytes to the shared bandwidth, and return how long to wait before forwarding them."""
        self._busy_until_s = max(self._busy_until_s, now_s - 1.0) + count / RELAY_BYTES_PER_S
        return max(0.0, self._busy_until_s - now_s)

    def _expire(self, now_s: float) -> None:
        for node in [node for node, (_, until_s) in self._reservations.items() if until_s <= now_s]:
            del self._reservations[node]
