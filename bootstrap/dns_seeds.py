"""Resolves bootstrap addresses from the TXT records at `_dnsaddr.NAME`, in libp2p's dnsaddr format.

A record `dnsaddr=/ip4/…/p2p/ID` is an address, and `dnsaddr=/dnsaddr/OTHER` refers to another name. DNS answers are
untrusted: invalid records are skipped, and lookups, depth, records and addresses are limited, so that no zone can keep
the node busy.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

import structlog

from ..p2p.addresses import parse_address
from ..p2p.limits.discovery import (
    DNS_TIMEOUT_S,
    SEED_DEPTH_MAX,
    SEED_LOOKUPS_MAX,
    SEED_RECORDS_MAX,
    SEEDS_MAX,
)
from ..p2p.peer_id import node_of_text
from ..protocol.causes import shortened
from ..protocol.errors import CyxError, LocalError, TransientError
from ..protocol.units import NodeId

Resolver = Callable[[str], Iterable[str]]
"""Returns a name's TXT records, if any. Raises TransientError if DNS does not answer."""

_DNSADDR = re.compile(
    r"/dnsaddr/(?P<name>(?=.{1,244}(?:/|$))[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?(\.[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?)*)"
    r"(/p2p/(?P<peer>[1-9A-HJ-NP-Za-km-z]{1,64}))?",
    re.I,
)
_PREFIX = "dnsaddr="

log = structlog.get_logger()


def is_dnsaddr(text: str) -> bool:
    """Return whether `text` is a /dnsaddr/ address."""
    return text.startswith("/dnsaddr/")


def resolve_dnsaddr(text: str, resolver: Resolver) -> tuple[str, ...]:
    """Return the addresses of '/dnsaddr/NAME' in the zone's order, or with the suffix '/p2p/ID' only that node's.

    Raises LocalError if `text` is malformed or yields no address, and TransientError if DNS does not answer.
    """
    name, peer = _parse(text)
    search = _Search(resolver)
    search.follow(name, peer, 0)
    if search.addresses:
        return tuple(search.addresses)
    if search.failure is not None:
        raise search.failure
    raise LocalError(
        f"{text} does not resolve to a peer address",
        field="bootstrap",
        fix=f"publish TXT records at _dnsaddr.{name} like dnsaddr=/ip4/1.2.3.4/tcp/4001/p2p/12D3…, or name another",
    )


@dataclass(slots=True)
class _Search:
    resolver: Resolver
    addresses: dict[str, None] = field(default_factory=dict)
    failure: TransientError | None = None
    _visited: set[str] = field(default_factory=set)

    def follow(self, name: str, peer: NodeId | None, depth: int) -> None:
        """Look `name` up, unless that was done or a bound is reached."""
        host = f"_dnsaddr.{name.lower()}"
        if host in self._visited or depth >= SEED_DEPTH_MAX or len(self._visited) >= SEED_LOOKUPS_MAX:
            return
        self._visited.add(host)
        try:
            records = list(self.resolver(host))[:SEED_RECORDS_MAX]
        except TransientError as error:
            self.failure = error
            return
        for record in records:
            if record.startswith(_PREFIX) and len(self.addresses) < SEEDS_MAX:
                self._add_record(record.removeprefix(_PREFIX), peer, depth)

    def _add_record(self, text: str, peer: NodeId | None, depth: int) -> None:
        try:
            if is_dnsaddr(text):
                name, inner = _parse(text)
                if peer is None or inner is None or inner == peer:
                    self.follow(name, peer or inner, depth + 1)
            elif peer in (None, parse_address(text).node):
                self.addresses[text] = None
        except CyxError as error:
            log.info("DNS record skipped", cause=str(error))


def _parse(text: str) -> tuple[str, NodeId | None]:
    match = _DNSADDR.fullmatch(text)
    if match is None:
        fix = "write it like /dnsaddr/seeds.example.org"
        raise LocalError(f"{text[:80]!r} is not a DNS name", field="bootstrap", fix=fix)
    return match["name"], node_of_text(match["peer"]) if match["peer"] else None


def system_resolver(host: str) -> list[str]:
    """Look up the TXT records of `host` with this machine's resolver, blocking for at most DNS_TIMEOUT_S."""
    import dns.exception
    import dns.resolver

    try:
        answer = dns.resolver.resolve(host, "TXT", lifetime=DNS_TIMEOUT_S, search=False)
    except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
        return []
    except (dns.exception.DNSException, OSError) as error:
        raise TransientError(shortened(f"bootstrap: DNS does not answer for {host}: {error}", 300)) from None
    return [b"".join(record.strings).decode("ascii", errors="replace") for record in answer]
