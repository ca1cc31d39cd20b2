"""A peer store of limited size.

py-libp2p keeps the keys, protocols, addresses and signed records of every peer that has ever connected. Evicting them
is safe, because a node dials from its own address book (`p2p/addresses.py`).
"""

from __future__ import annotations

from collections.abc import Container

from libp2p.crypto.keys import KeyPair
from libp2p.peer.id import ID
from libp2p.peer.peerstore import PeerStore

from ..limits.transport import PEERS_REMEMBERED_MAX


class PeerTable(PeerStore):
    """A peer store that can be trimmed to PEERS_REMEMBERED_MAX entries."""

    def __init__(self, own_id: ID, key_pair: KeyPair) -> None:
        super().__init__()
        self._own_id = own_id
        self.add_key_pair(own_id, key_pair)

    def make_room(self, connected: Container[ID]) -> None:
        """Evict the oldest entries beyond the limit, except for this node and the `connected` peers."""
        surplus = len(self.peer_data_map) - PEERS_REMEMBERED_MAX
        if surplus <= 0:
            return
        disconnected_peers = [peer for peer in self.peer_data_map if peer != self._own_id and peer not in connected]
        for peer in disconnected_peers[:surplus]:
            self.clear_peerdata(peer)
        for peer in [peer for peer in self.peer_record_map if peer not in self.peer_data_map]:
            del self.peer_record_map[peer]
