"""Limits inbound connections in total, per host, and by each host's connection rate.

Only the total limit applies to loopback. An IPv6 host is identified by its /64, since one owner usually controls that
whole range.
"""

from __future__ import annotations

import ipaddress
from collections import Counter

from ...protocol.bounded_dict import count_down
from ...protocol.hosts import parse_ip
from ..limits.transport import CONNECTIONS_PER_HOST, CONNECTIONS_SHARE, INBOUND_CONNECTIONS_MAX
from .buckets import Buckets


class ConnectionLimits:
    """Counts a node's established and pending inbound connections by host."""

    def __init__(self) -> None:
        self._open: Counter[str] = Counter()
        self._attempts = Buckets[str](CONNECTIONS_PER_HOST)
        self.refused: Counter[str] = Counter()  # the number of refused connections, by cause
        self.draining = False  # refuse all new connections

    @property
    def open(self) -> int:
        """The number of established and pending inbound connections."""
        return self._open.total()

    def enter(self, host: str, now_s: float) -> str:
        """Admit a connection and return "", or return why it is refused. Call `leave` when an admitted one ends."""
        cause = self._refusal(host, now_s)
        if cause:
            self.refused[cause] += 1
        else:
            self._open[host] += 1
        return cause

    def leave(self, host: str) -> None:
        """Record that a connection from `host` has ended."""
        count_down(self._open, host)

    def _refusal(self, host: str, now_s: float) -> str:
        if self.draining:
            return "draining"
        free = INBOUND_CONNECTIONS_MAX - self._open.total()
        if free <= 0:
            return "total"
        if is_own_machine(host):
            return ""
        if CONNECTIONS_SHARE * self._open[host] >= free:
            return "host"
        return "" if self._attempts.take(host, now_s) else "rate"


def host_of(remote: tuple[str, int] | None) -> str:
    """Return the host against whose limits a remote socket address counts."""
    if (address := parse_ip((remote or ("", 0))[0].partition("%")[0])) is None:
        return "unknown"
    if isinstance(address, ipaddress.IPv6Address):
        if address.ipv4_mapped is not None:
            return str(address.ipv4_mapped)
        if not address.is_loopback:
            return str(ipaddress.IPv6Network((int(address) >> 64 << 64, 64)))
    return str(address)


def is_own_machine(host: str) -> bool:
    """Return whether a host is loopback."""
    address = parse_ip(host)
    return address is not None and address.is_loopback
