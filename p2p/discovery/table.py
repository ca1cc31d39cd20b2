"""The DHT's routing table, which admits only peers that are known to serve the DHT.

py-libp2p's table adds every peer that a response mentions or that sends a request, and holds a full bucket's lock while
it dials and pings a peer to evict. Here a new peer must be connected, and must have advertised the protocol or answered
a query. A peer stays in a full bucket while it is connected or has answered recently.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from libp2p.kad_dht.routing_table import KBucket, RoutingTable
from libp2p.peer.id import ID
from libp2p.peer.peerinfo import PeerInfo
from multiaddr import Multiaddr

from ...protocol.units import NodeId
from ..host.host import libp2p_id, node_of
from ..limits.discovery import DHT_SUBNET_BUCKET_MAX, DHT_SUBNET_TABLE_MAX, DHT_TABLE_MAX

PeerPredicate = Callable[[NodeId], bool]


class Bucket(KBucket):
    """A k-bucket that calls `keeps` instead of pinging a peer to decide whether it stays."""

    def __init__(self, host: Any, size: int, low: int, high: int, keeps: PeerPredicate) -> None:
        super().__init__(host, size, low, high, DHT_SUBNET_BUCKET_MAX)
        self._keeps = keeps

    async def _ping_peer(self, peer_id: ID) -> bool:
        node = node_of(peer_id)
        return node is not None and self._keeps(node)

    def split(self) -> tuple[KBucket, KBucket]:
        """Split the bucket into two that each cover half of its range."""
        lower, upper = super().split()
        return self._convert(lower), self._convert(upper)

    def _convert(self, library_bucket: KBucket) -> Bucket:
        bucket = Bucket(self.host, self.bucket_size, library_bucket.min_range, library_bucket.max_range, self._keeps)
        bucket.peers = library_bucket.peers
        return bucket


class Table(RoutingTable):
    """A routing table with limits on its size and on peers per subnet.

    `serves` returns whether a connected peer serves our DHT, and `remote_host` returns the IP address of its
    connection.
    """

    def __init__(
        self, host: Any, size: int, *, keeps: PeerPredicate, serves: PeerPredicate, remote_host: Callable[[NodeId], str]
    ) -> None:
        super().__init__(
            host.get_id(),
            host,
            max_peers_per_subnet=DHT_SUBNET_BUCKET_MAX,
            max_peers_per_subnet_table=DHT_SUBNET_TABLE_MAX,
        )
        self.bucket_size = size
        self._serves = serves
        self._remote_host = remote_host
        self.buckets = [Bucket(host, size, 0, 2**256, keeps)]

    async def add_peer(self, peer_obj: PeerInfo | ID, *, skip_server_mode_check: bool = False) -> bool:
        """Add a peer that the library proposes, if it passes our own check."""
        node = node_of(peer_obj.peer_id if isinstance(peer_obj, PeerInfo) else peer_obj)
        return node is not None and self._serves(node) and await self.admit(node)

    async def admit(self, node: NodeId) -> bool:
        """Add a connected DHT server, or return False if there is no room.

        Subnet limits use the address of its connection, not the addresses that it advertises.
        """
        peer = libp2p_id(node)
        if self.size() >= DHT_TABLE_MAX and not self.peer_in_table(peer):
            return False
        return await super().add_peer(PeerInfo(peer, [_address(self._remote_host(node))]), skip_server_mode_check=True)

    def drop(self, node: NodeId) -> None:
        """Forget a peer that does not answer."""
        self.remove_peer(libp2p_id(node))

    def holds(self, node: NodeId) -> bool:
        """Return whether a peer is in the table."""
        return self.peer_in_table(libp2p_id(node))

    def nodes(self) -> list[NodeId]:
        """Return all peers in the table."""
        return [node for peer in self.get_peer_ids() if (node := node_of(peer)) is not None]

    def find_local_closest_peers(self, key: bytes, count: int = 20) -> list[ID]:
        """Return the closest peers, at most as many as a bucket holds."""
        return super().find_local_closest_peers(key, min(count, self.bucket_size))


def _address(host: str) -> Multiaddr:
    ip = host.partition("/")[0] or "0.0.0.0"
    return Multiaddr(f"/{'ip6' if ':' in ip else 'ip4'}/{ip}/tcp/1" if ip != "unknown" else "/ip4/0.0.0.0/tcp/1")
