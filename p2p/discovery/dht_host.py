"""A restricted host for py-libp2p's DHT handler.

It maps our protocol id to the library's and exposes only validated addresses. The handler cannot dial, store addresses
or sign anything through it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import trio
from libp2p.kad_dht.common import PROTOCOL_ID
from libp2p.peer.id import ID
from libp2p.peer.peerinfo import PeerInfo
from multiaddr import Multiaddr

from ..host.host import libp2p_id, node_of
from .providers import Providers
from .raw_streams import RawStreams


class _EmptyPeerRecord:
    """An empty stand-in for our signed peer record, which is unnecessary on an authenticated connection."""

    def __init__(self, addresses: Sequence[Multiaddr]) -> None:
        self._addresses = set(addresses)

    def _env_addrs_set(self) -> set[Multiaddr]:
        return self._addresses

    def marshal_envelope(self) -> bytes:
        return b""


class DhtHost:
    """The part of a libp2p host that the DHT handler uses. It never sends anything."""

    def __init__(self, raw: RawStreams, protocol: str) -> None:
        self._raw = raw
        self._protocol = protocol

    def get_id(self) -> ID:
        return libp2p_id(self._raw.node_id)

    def get_addrs(self) -> list[Multiaddr]:
        return [Multiaddr(address) for address in self._raw.addresses()]

    def get_connected_peers(self) -> list[ID]:
        return [libp2p_id(node) for node in self._raw.connected()]

    def get_peerstore(self) -> DhtHost:
        """Return this object, which also acts as the peer store."""
        return self

    def addrs(self, peer: ID) -> list[Multiaddr]:
        """Return a peer's addresses without the trailing peer id."""
        node = node_of(peer)
        addresses = () if node is None else self._raw.known(node)
        return [Multiaddr(f"/{address.network}/{address.host}/tcp/{address.port}") for address in addresses]

    def get_protocols(self, peer: ID) -> list[str]:
        """Return the library's DHT protocol id if the peer serves our DHT."""
        node = node_of(peer)
        return [str(PROTOCOL_ID)] if node is not None and self._raw.supports_protocol(node, self._protocol) else []

    def get_peer_record(self, peer: ID) -> None:
        """Return None, since signed peer records are neither stored nor forwarded."""

    def get_local_record(self) -> _EmptyPeerRecord:
        return _EmptyPeerRecord(self.get_addrs())

    def set_stream_handler(self, protocol: str, handler: Any) -> None:
        """Ignore the handler, which the gate calls directly."""


class ProviderStore:
    """Adapts `Providers` to the two methods that the library's handler calls."""

    def __init__(self, providers: Providers, raw: RawStreams) -> None:
        self._providers = providers
        self._raw = raw

    def add_provider(self, key: bytes, provider: PeerInfo) -> None:
        """Store a provider. The gate has already checked that it is the request's sender."""
        node = node_of(provider.peer_id)
        if node is not None:
            addresses = tuple(map(str, provider.addrs))
            self._providers.add(key, node, addresses, self._raw.remote_host(node), trio.current_time())

    def get_providers(self, key: bytes) -> list[PeerInfo]:
        providers = self._providers.of(key, trio.current_time())
        return [
            PeerInfo(libp2p_id(node), [Multiaddr(text) for text in addresses]) for node, addresses in providers.items()
        ]
