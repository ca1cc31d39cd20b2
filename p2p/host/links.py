"""Inspects py-libp2p's connections: their remote address, and whether they are relayed."""

from __future__ import annotations

import ipaddress
from typing import Any

from libp2p.connection_types import ConnectionType
from libp2p.network.swarm import Swarm

from ...protocol.hosts import parse_ip
from ...protocol.units import NodeId
from .host import libp2p_id


def links(network: Swarm, node: NodeId) -> list[Any]:
    """Return the live connections with `node`."""
    return [connection for connection in network.connections.get(libp2p_id(node), ()) if not connection.is_closed]


def is_relayed(link: Any) -> bool:
    """Return whether a relay carries this connection."""
    return link.get_connection_type() is ConnectionType.RELAYED


def has_direct(network: Swarm, node: NodeId) -> bool:
    """Return whether there is a connection with `node` that no relay carries."""
    return any(not is_relayed(link) for link in links(network, node))


def remote_of(link: Any) -> tuple[str, int] | None:
    """Return the canonical remote address and port of a direct connection, or None for a relayed one."""
    if is_relayed(link):
        return None
    remote = link.muxed_conn.get_remote_address()
    return None if remote is None else (plain_host(remote[0]), int(remote[1]))


def plain_host(host: str) -> str:
    """Return an IP address in canonical form, unwrapping IPv4-mapped ones. Other hosts are returned unchanged."""
    if (address := parse_ip(host.partition("%")[0])) is None:
        return host
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return str(mapped or address)
