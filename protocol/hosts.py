"""Parses and classifies hosts, which are IP addresses or names."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence


def parse_ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Return the IP address that `host` is, or None for a name or any other text."""
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def is_loopback(host: str) -> bool:
    """Return whether a name or an address can only mean this machine."""
    address = parse_ip(host)
    return host == "localhost" if address is None else address.is_loopback


def is_on_loopback(bootstrap: Sequence[str]) -> bool:
    """Return whether there are bootstrap addresses and all of them are loopback addresses."""
    return bool(bootstrap) and all(
        address.count("/") > 2 and is_loopback(address.split("/")[2]) for address in bootstrap
    )


def address_group(host: str) -> str:
    """Return the key by which limits count a client: its IPv4 address, or the /64 of its IPv6 address."""
    address = ipaddress.ip_address(host.partition("%")[0])
    if isinstance(address, ipaddress.IPv6Address):
        return str(address.ipv4_mapped or ipaddress.ip_network((address, 64), strict=False))
    return str(address)
