"""Who may call a port that this machine serves to itself: its own programs, and pages that it serves itself.

A page of another site reaches such a port in two ways. It sends a request from where it is, and its browser names it as
the Origin; or it has its own name lead to this machine, and the browser names that as the Host. So both are looked at.
"""

from __future__ import annotations

import ipaddress
from urllib.parse import urlsplit


def is_loopback(host: str) -> bool:
    """Whether a name or an address can only mean this machine."""
    try:
        return host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False


def address_group(host: str) -> str:
    """What counts as one client for limits: an IPv4 address, or the /64 of an IPv6 address."""
    address = ipaddress.ip_address(host.partition("%")[0])
    if isinstance(address, ipaddress.IPv6Address):
        return str(address.ipv4_mapped or ipaddress.ip_network((address, 64), strict=False))
    return str(address)


def refusal_reason(host: str, origin: str) -> str:
    """Why a request with these headers is not served, or ''. No `origin`: it comes from a program."""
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
