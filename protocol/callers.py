"""Restricts a local HTTP port to programs on this machine and to pages that this machine serves.

A page of another site can reach such a port in two ways: with a cross-origin request, which the Origin header reveals,
or by DNS rebinding, which the Host header reveals. Both headers are therefore checked.
"""

from __future__ import annotations

import ipaddress
from urllib.parse import urlsplit


def is_loopback(host: str) -> bool:
    """Return whether a name or an address can only mean this machine."""
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def address_group(host: str) -> str:
    """Return the key by which limits count a client: its IPv4 address, or the /64 of its IPv6 address."""
    address = ipaddress.ip_address(host.partition("%")[0])
    if isinstance(address, ipaddress.IPv6Address):
        return str(address.ipv4_mapped or ipaddress.ip_network((address, 64), strict=False))
    return str(address)


def refusal_reason(host: str, origin: str) -> str:
    """Return why a request with these headers is refused, or "". Clients other than browsers send no `origin`."""
    if not is_loopback(_host(f"//{host}")):
        return "this port accepts only local requests: use 127.0.0.1 or localhost"
    if origin and not (origin.startswith(("http://", "https://")) and is_loopback(_host(origin))):
        return "cross-origin requests to this port are not allowed"
    return ""


def _host(url: str) -> str:
    try:
        return urlsplit(url).hostname or ""
    except ValueError:
        return ""
