"""Gives py-libp2p's discovery services unframed streams and information about peers.

These streams are subject to the same dialling rules, bans and deny list as all others.
"""

from __future__ import annotations

from ..patches import quiet as libp2p_quiet  # noqa: F401 -- before anything of libp2p

# isort: split

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING

from libp2p.custom_types import TProtocol
from libp2p.network.stream.net_stream import NetStream
from multiaddr import Multiaddr

from ...protocol.hosts import parse_ip
from ...protocol.limits.shared import ADDRESS_MAX_CHARS, ADDRESSES_MAX
from ...protocol.units import NodeId
from ..addresses import PeerAddress, parse_address
from ..admission.connection_limits import host_of, is_own_machine
from ..host.host import libp2p_id
from ..host.links import links, remote_of
from ..peer_id import peer_id_text
from ..reach.reachability import ReachVerdict

if TYPE_CHECKING:
    from ..transport import Libp2pTransport

RawHandler = Callable[[NodeId, NetStream], Awaitable[None]]


class RawStreams:
    """A view of a transport for protocols that do their own framing."""

    def __init__(self, transport: Libp2pTransport) -> None:
        self._transport = transport
        self._host, self._network, self._book, self._framed = transport.parts

    @property
    def node_id(self) -> NodeId:
        return self._transport.node_id

    @property
    def unreachable(self) -> bool:
        """Whether it is known that others cannot dial us."""
        return self._transport.reach_report.verdict is ReachVerdict.UNREACHABLE

    def connected(self) -> frozenset[NodeId]:
        """Return the peers with a live connection."""
        return self._transport.connected()

    def addresses(self) -> tuple[str, ...]:
        """Return this node's addresses, up to the number that peers accept."""
        return self._transport.addresses()[:ADDRESSES_MAX]

    def accept(self, protocol: str, handler: RawHandler) -> None:
        """Pass inbound streams of `protocol` to `handler` until `refuse` is called, except from blocked peers."""
        self._transport.accept_raw(protocol, handler)

    def refuse(self, protocol: str) -> None:
        """Stop serving `protocol`."""
        self._host.remove_stream_handler(TProtocol(protocol))

    async def open(self, node: NodeId, protocol: str) -> NetStream:
        """Open a stream to `node`, dialling it if necessary. Raises PeerUnreachable."""
        return await self._transport.open_raw(node, protocol)

    async def disconnect(self, node: NodeId) -> None:
        """Close all connections to `node`."""
        await self._transport.disconnect(node)

    def ban(self, node: NodeId) -> None:
        """Ban a peer and disconnect it."""
        self._transport.ban(node)

    def busy(self, node: NodeId) -> bool:
        """Return whether a framed stream to or from `node` is open."""
        return any(self._framed.on(link) for link in links(self._network, node))

    def learn(self, node: NodeId, addresses: Sequence[str]) -> None:
        """Remember where `node` can be dialled."""
        self._transport.learn(node, addresses)

    def known(self, node: NodeId) -> tuple[PeerAddress, ...]:
        """Return the addresses of `node` from the address book, or else those that it advertised on connecting."""
        addresses = self._book.of(node)
        if addresses or node not in self.connected():
            return addresses
        with suppress(Exception):  # the peer store raises for an unknown peer
            advertised_addresses = islice(self._host.get_peerstore().addrs(libp2p_id(node)), 2 * ADDRESSES_MAX)
            self._book.learn(node, [with_peer(str(address), node) for address in advertised_addresses])
        return self._book.of(node)

    def supports_protocol(self, node: NodeId, protocol: str) -> bool:
        """Return whether a peer advertised `protocol` when it connected."""
        with suppress(Exception):  # the peer store raises for an unknown peer
            return protocol in self._host.get_peerstore().get_protocols(libp2p_id(node))
        return False

    def remote_host(self, node: NodeId) -> str:
        """Return the IP address (an IPv6 /64) from which `node` is connected; empty when it is not."""
        remotes = (remote_of(link) for link in links(self._network, node))
        return next((host_of(remote) for remote in remotes if remote is not None), "")


def with_peer(address: str, node: NodeId) -> str:
    """Append the peer id to a multiaddr that lacks it. The library strips that id, but not a relay's."""
    return (
        address
        if "/p2p/" in address and not address.endswith("/p2p-circuit")
        else f"{address}/p2p/{peer_id_text(node)}"
    )


def decode_addresses(encoded_addresses: Iterable[bytes]) -> list[str]:
    """Convert up to 2 * ADDRESSES_MAX untrusted binary multiaddrs to text, skipping invalid ones."""
    texts: list[str] = []
    for raw in islice(encoded_addresses, 2 * ADDRESSES_MAX):
        with suppress(Exception):  # the library has many exception types for an invalid address
            texts += [str(Multiaddr(raw))] if len(raw) <= ADDRESS_MAX_CHARS else []
    return texts


def dialable_addresses(addresses: Sequence[str], node: NodeId, sender_host: str) -> tuple[str, ...]:
    """Return the valid addresses of `node` among those that a peer at `sender_host` reported.

    Private addresses are accepted only from a sender that is on a private network itself.
    """
    valid_addresses: list[str] = []
    for text in addresses[: 2 * ADDRESSES_MAX]:
        with suppress(Exception):
            address = parse_address(with_peer(text, node))
            if address.node == node and (is_private(sender_host) or not is_private(address.host)):
                valid_addresses.append(str(address))
    return tuple(dict.fromkeys(valid_addresses))[:ADDRESSES_MAX]


def is_private(host: str) -> bool:
    """Return whether an IP address or /64 is private. A host name is never private."""
    address = parse_ip(host.partition("/")[0])
    return address is not None and address.is_private


def is_loopback(address: str) -> bool:
    """Return whether a multiaddr (/ip4/HOST/…) means the machine on which it is dialled."""
    return is_own_machine(address.split("/")[2])
