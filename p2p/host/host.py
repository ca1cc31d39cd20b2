"""The libp2p host of a node: TCP, Noise and yamux, and nothing else.

The defaults of the library also accept TLS, secio and plaintext, mplex, dialling of unknown peers, and limits that
shrink when they are hit; all of that is switched off here.
"""

from __future__ import annotations

from ..patches import quiet as libp2p_quiet  # noqa: F401 -- before anything of libp2p

# isort: split

import ipaddress
import socket
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import psutil
import trio
from libp2p.abc import IHost, IMuxedConn
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.crypto.x25519 import create_new_key_pair as create_noise_key_pair
from libp2p.custom_types import TProtocol
from libp2p.host.basic_host import BasicHost
from libp2p.host.ping import ID as PING_ID
from libp2p.network.config import ConnectionConfig, RetryConfig
from libp2p.network.connection.swarm_connection import SwarmConn
from libp2p.network.exceptions import SwarmException
from libp2p.network.swarm import Swarm
from libp2p.peer.id import ID
from libp2p.security.noise.transport import PROTOCOL_ID as NOISE_ID
from libp2p.security.noise.transport import Transport as NoiseTransport
from libp2p.stream_muxer.yamux.yamux import PROTOCOL_ID as YAMUX_ID
from libp2p.stream_muxer.yamux.yamux import Yamux
from libp2p.transport.manager import TransportManager
from libp2p.transport.tcp.tcp import TCP
from libp2p.transport.upgrader import TransportUpgrader
from multiaddr import Multiaddr

from ...protocol.bounded_dict import BoundedDict
from ...protocol.envelope.identity import KeyPair
from ...protocol.limits.shared import SHUTDOWN_TIMEOUT_S
from ...protocol.units import NodeId
from ..limits.reach import DIAL_TIMEOUT_S
from ..limits.transport import PEERS_CONNECTED_MAX, PEERS_REMEMBERED_MAX
from ..peer_id import node_of_bytes, peer_id_bytes
from .connection import FastMuxer
from .peer_table import PeerTable
from .resources import HostResources

ALL_INTERFACES = ("0.0.0.0", "::")  # either one means both IPv4 and IPv6
_CONNECTIONS_MAX = 2 * PEERS_CONNECTED_MAX  # two peers that dial each other at once keep two connections for a while


def listen_address(host: str, port: int) -> Multiaddr:
    """Return the multiaddr of an IP address and a TCP port (0: any free port)."""
    return Multiaddr(f"/{'ip6' if ':' in host else 'ip4'}/{host}/tcp/{port}")


def build_host(key: KeyPair, announce: Sequence[str], *, fast: bool = False) -> tuple[IHost, Swarm]:
    """Build a host and its swarm without starting them.

    This mirrors the library's `new_host`, whose package is slow to import. `announce` replaces the listening addresses
    if it is given, and `fast` enables the fast path.
    """
    key_pair = create_new_key_pair(key.seed)
    peer = libp2p_id(key.node_id)
    resources = HostResources(_CONNECTIONS_MAX)
    noise = NoiseTransport(key_pair, noise_privkey=create_noise_key_pair().private_key)
    upgrader = TransportUpgrader({NOISE_ID: noise}, {TProtocol(YAMUX_ID): Yamux})
    if fast:
        upgrader.muxer_multistream = FastMuxer({TProtocol(YAMUX_ID): Yamux})
    network = Swarm(
        peer,
        PeerTable(peer, key_pair),
        upgrader,
        transports=[TCP()],
        retry_config=RetryConfig(max_retries=0),
        connection_config=_connection_config(),
        transport_manager=TransportManager(),
    )
    network.set_resource_manager(resources)
    network.auto_connector.maybe_connect = _skip_auto_connect  # type: ignore[method-assign]
    network.auto_connector.record_disconnect = _skip_disconnect_record  # type: ignore[method-assign]
    host = BasicHost(
        network,
        resource_manager=resources,
        announce_addrs=[Multiaddr(address) for address in announce] or None,
        disable_identify_address_discovery=True,
    )
    pings: Any = host.multiselect.handlers[PING_ID]
    pings.__self__._inbound_streams = BoundedDict(PEERS_REMEMBERED_MAX)  # the library never evicts a peer
    return host, network


def trim_peer_store(network: Swarm) -> None:
    """Evict disconnected peers from the peer store if it is over its limit."""
    assert isinstance(network.peerstore, PeerTable)
    network.peerstore.make_room(network.connections)


async def _skip_auto_connect() -> None:
    """Disable automatic dialling, which would connect to any known peer up to half of `high_watermark`."""


def _skip_disconnect_record(peer_id: ID) -> None:
    """Disable the library's record of disconnected peers, which grows without limit."""


def refuse_peers(network: Swarm, is_refused: Callable[[NodeId], bool], on_admitted: Callable[[NodeId], None]) -> None:
    """Make the swarm close inbound and outbound connections with peers for which `is_refused` returns True.

    The check runs as soon as the peer is authenticated, before any stream is served. A peer without an ed25519 key is
    always refused, since it can be neither a node nor banned. `on_admitted` is called for every other connection.
    """
    add_connection = network.add_conn

    async def admit(muxed_conn: IMuxedConn, direction: str = "unknown") -> SwarmConn:
        node = node_of(muxed_conn.peer_id)
        if node is None or is_refused(node):
            with trio.CancelScope(shield=True, deadline=trio.current_time() + SHUTDOWN_TIMEOUT_S):
                await muxed_conn.close()
            raise SwarmException("the peer is refused here")
        connection = await add_connection(muxed_conn, direction)
        on_admitted(node)
        return connection

    network.add_conn = admit  # type: ignore[method-assign]


def reachable_addresses(listening: Iterable[str]) -> list[str]:
    """Expand wildcard listening addresses to this machine's interface addresses.

    Only the first few are advertised, so public addresses come first and loopback last.
    """
    explicit_addresses: list[str] = []
    by_subnet: dict[object, tuple[ipaddress.IPv4Address | ipaddress.IPv6Address, str]] = {}
    for address in listening:
        _, network, listen_host, suffix = address.split("/", 3)
        if listen_host not in ALL_INTERFACES:
            explicit_addresses.append(address)
            continue
        family = socket.AF_INET if network == "ip4" else socket.AF_INET6
        interfaces = psutil.net_if_addrs()
        entries = [(name, entry) for name in interfaces for entry in interfaces[name] if entry.family == family]
        for name, entry in entries:
            host = ipaddress.ip_address(entry.address)
            if name == "lo" and not (host.is_loopback or host.is_global):  # such as WSL2's DNS proxy
                continue
            if not host.is_link_local and entry.address != "::1":
                # A machine has many temporary IPv6 addresses in its /64.
                subnet = host if host.version == 4 else host.packed[:8]
                by_subnet.setdefault(subnet, (host, f"/{network}/{host}/{suffix}"))
    ranked = sorted(
        by_subnet.values(), key=lambda entry: (entry[0].is_loopback, not entry[0].is_global, entry[0].version)
    )
    return [*explicit_addresses, *(address for _, address in ranked)]


def libp2p_id(node: NodeId) -> ID:
    """Convert a node id to a libp2p peer id."""
    return ID(peer_id_bytes(node))


def node_of(peer: ID) -> NodeId | None:
    """Convert a libp2p peer id to a node id. Returns None if its key is not ed25519."""
    return node_of_bytes(peer.to_bytes())


def _connection_config() -> ConnectionConfig:
    return ConnectionConfig(
        max_connections=_CONNECTIONS_MAX,
        min_connections=0,
        low_watermark=0,
        high_watermark=_CONNECTIONS_MAX,
        dial_timeout=DIAL_TIMEOUT_S,
        inbound_upgrade_timeout=DIAL_TIMEOUT_S,
        outbound_upgrade_timeout=DIAL_TIMEOUT_S,
        outbound_stream_protocol_negotiation_timeout=DIAL_TIMEOUT_S,
        inbound_stream_protocol_negotiation_timeout=DIAL_TIMEOUT_S,
    )
