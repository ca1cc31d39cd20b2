"""An iterative Kademlia lookup, as a state machine without I/O.

The closest unqueried peers are queried first, at most DHT_PARALLEL at a time. The lookup ends when the `width` closest
peers that have not failed have all answered, or after DHT_QUERIES_MAX queries. Only `width` peers are taken from each
response, so that a malicious peer cannot prolong the lookup.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from hashlib import sha256

from ...protocol.units import NodeId
from ..limits.discovery import DHT_BUCKET_SIZE, DHT_PARALLEL, DHT_QUERIES_MAX
from ..peer_id import peer_id_bytes


def distance(node: NodeId, target: bytes) -> int:
    """Return the XOR distance between a node and `target`, the SHA-256 of a key, as libp2p's DHT defines it."""
    return int.from_bytes(sha256(peer_id_bytes(node)).digest(), "big") ^ int.from_bytes(target, "big")


@dataclass(slots=True)
class Lookup:
    """The state of one lookup for `key`. `me` is the local node, which is never queried."""

    key: bytes
    me: NodeId
    width: int = DHT_BUCKET_SIZE
    questions: int = DHT_QUERIES_MAX  # the maximum number of queries
    asked: int = 0  # the number of queries so far
    hops: dict[NodeId, int] = field(default_factory=dict)
    """The number of referrals that led to each discovered peer, which is 0 for the initial ones."""
    _distance: dict[NodeId, int] = field(default_factory=dict)
    _waiting: set[NodeId] = field(default_factory=set)
    _answered: set[NodeId] = field(default_factory=set)
    _failed: set[NodeId] = field(default_factory=set)

    def begin(self, peers: Iterable[NodeId]) -> None:
        """Add the initial peers."""
        for node in peers:
            self._add_peer(node, 0)

    def next(self) -> NodeId | None:
        """Return the next peer to query, or None if the lookup must wait for a response or has ended."""
        if self.over or len(self._waiting) >= DHT_PARALLEL or self.asked >= self.questions:
            return None
        candidates = (node for node in self._nearest() if node not in self._answered | self._waiting)
        next_peer = next(candidates, None)
        if next_peer is not None:
            self._waiting.add(next_peer)
            self.asked += 1
        return next_peer

    def answered(self, node: NodeId, closer: Iterable[NodeId]) -> None:
        """Record the response of `node`, with the closer peers that it listed."""
        self._waiting.discard(node)
        self._answered.add(node)
        for count, peer in enumerate(dict.fromkeys(closer)):
            if count >= self.width:
                break
            self._add_peer(peer, self.hops[node] + 1)

    def failed(self, node: NodeId) -> None:
        """Record that `node` did not answer."""
        self._waiting.discard(node)
        self._failed.add(node)

    @property
    def over(self) -> bool:
        """Whether there is nothing left to ask or to wait for."""
        if self._waiting:
            return False
        return self.asked >= self.questions or all(node in self._answered for node in self._nearest())

    def closest(self) -> list[NodeId]:
        """Return up to `width` of the peers that answered, closest first."""
        return sorted(self._answered, key=self._distance.__getitem__)[: self.width]

    def _nearest(self) -> list[NodeId]:
        return sorted(self._distance.keys() - self._failed, key=self._distance.__getitem__)[: self.width]

    def _add_peer(self, node: NodeId, hops: int) -> None:
        if node != self.me and node not in self.hops:
            self.hops[node] = hops
            self._distance[node] = distance(node, sha256(self.key).digest())


@dataclass(slots=True)
class LookupResult:
    """A lookup's state and duration, with the addresses of the peers and providers that it found."""

    lookup: Lookup
    contacts: dict[NodeId, tuple[str, ...]] = field(default_factory=dict)
    providers: dict[NodeId, tuple[str, ...]] = field(default_factory=dict)
    took_s: float = 0.0
