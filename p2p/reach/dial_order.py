"""Decides in which order a node's addresses are dialled, and with which timeout.

A node behind a router also advertises its private address. From another network, dialling that address times out or
reaches the wrong host. Private networks may still be routed to each other, so such addresses are tried last, with a
short timeout.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Sequence
from enum import IntEnum

import psutil

from ...protocol.hosts import is_loopback, parse_ip
from ..addresses import PeerAddress
from ..limits.reach import DIAL_FAR_TIMEOUT_S, DIAL_TIMEOUT_S

Network = ipaddress.IPv4Network | ipaddress.IPv6Network


class AddressRank(IntEnum):
    """The priority of an address. The lowest value is dialled first."""

    OPEN = 0  # a public address, a host name, or an address in one of this machine's networks
    RELAYED = 1
    FAR = 2  # an address in another private network, or loopback


def address_rank(address: PeerAddress, networks: Sequence[Network]) -> AddressRank:
    """Return the rank of `address` for a machine in these networks."""
    if address.relay is not None:
        return AddressRank.RELAYED
    if (host := parse_ip(address.host)) is None:
        return AddressRank.OPEN
    if host.is_loopback:
        return AddressRank.FAR
    return AddressRank.OPEN if host.is_global or any(host in network for network in networks) else AddressRank.FAR


def likeliest_first(addresses: Iterable[PeerAddress], networks: Sequence[Network]) -> list[PeerAddress]:
    """Sort addresses into dialling order. Those of equal rank keep their order."""
    return sorted(addresses, key=lambda address: address_rank(address, networks))


def dial_timeout_s(address: PeerAddress, networks: Sequence[Network]) -> float:
    """Return the timeout for connecting to `address`. It is short where packets may be dropped without notice."""
    may_be_unrouted = address_rank(address, networks) is AddressRank.FAR and not is_loopback(address.host)
    return DIAL_FAR_TIMEOUT_S if may_be_unrouted else DIAL_TIMEOUT_S


def own_networks() -> list[Network]:
    """Return the networks that this machine has an interface in."""
    networks: list[Network] = []
    for interface in psutil.net_if_addrs().values():
        for entry in interface:
            try:
                host = entry.address.partition("%")[0]
                networks.append(ipaddress.ip_interface(f"{host}/{_prefix(entry.netmask)}").network)
            except ValueError:
                continue  # a hardware address, or an interface without a mask
    return networks


def _prefix(netmask: str | None) -> str:
    """Return the prefix length of a netmask, which psutil reports as an address."""
    if netmask is None:
        return "none"
    bits = int(ipaddress.ip_address(netmask))
    return str(bits.bit_count())
