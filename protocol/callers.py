"""Restricts a local HTTP port to programs on this machine and to pages that this machine serves.

A page of another site can reach such a port in two ways: with a cross-origin request, which the Origin header reveals,
or by DNS rebinding, which the Host header reveals. Both headers are therefore checked.
"""

from __future__ import annotations

from urllib.parse import urlsplit

from .hosts import is_loopback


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
