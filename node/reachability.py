"""Tells a node's operator whether peers can reach it, and how that affects its earnings."""

from __future__ import annotations

import ipaddress
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Protocol

import trio

from ..common import wsl
from ..common.listen import parse_listen
from ..p2p.addresses import PeerAddress, network_of
from ..p2p.limits.reach import REACH_SETTLES_S
from ..p2p.reach.figures import ReachReport
from ..p2p.reach.reachability import NatMapping, ReachVerdict, is_public
from ..p2p.upnp import PortForwarding, forward_ports
from ..protocol.errors import LocalError
from ..protocol.limits.shared import ADDRESS_MAX_CHARS
from ..protocol.units import NodeId

if TYPE_CHECKING:
    from ..p2p.transport import Libp2pTransport

MAPPINGS = {
    NatMapping.UNKNOWN: "it is not known yet whether this machine is behind a NAT",
    NatMapping.NONE: "no NAT: peers see this machine's own address",
    NatMapping.STEADY: "behind a NAT with endpoint-independent mapping: hole punching can make direct connections",
    NatMapping.CHANGING: "behind a NAT with endpoint-dependent mapping (symmetric): connections to "
    "other peers behind NATs stay relayed",
}


class ReachableTransport(Protocol):
    """The part of Libp2pTransport that reports reachability."""

    @property
    def reach_report(self) -> ReachReport: ...
    @property
    def reach_changed(self) -> trio.Event: ...


def reach_scope(report: ReachReport) -> str:
    """Return a phrase such as "from the internet", based on the addresses that peers observe."""
    hosts = report.seen_as
    if any(is_public(host) for host in hosts):
        return "from the internet"
    is_local = hosts and all(ipaddress.ip_address(host).is_loopback for host in hosts)
    return "on this machine" if is_local else "in this network"


def port_fix(port: int) -> str:
    """Return advice for an unreachable node that listens on `port`, where 0 means any free port."""
    if wsl.is_behind_nat():
        return wsl.NAT_FIX
    if port:
        return f"forward TCP port {port} on your router to this machine, and listen on it (--listen 0.0.0.0:{port})"
    return "forward a TCP port on your router to this machine, and listen on it (--listen 0.0.0.0:4002)"


def reachability_line(report: ReachReport, port: int = 0) -> str:
    """Describe in one line the reachability of a node that listens on `port`."""
    caveat = "" if report.verdict is report.leaning else ", according to the one peer that has tried"
    match report.leaning:
        case ReachVerdict.UNKNOWN:
            return "reachability is not known yet: fewer than two peers have tried to dial this node"
        case ReachVerdict.REACHABLE:
            audience = "every peer" if any(map(is_public, report.seen_as)) else "peers there"
            return f"reachable {reach_scope(report)} at {report.seen_as[0]}{caveat}: {audience} can give it work"
        case ReachVerdict.UNREACHABLE:
            return f"not reachable {reach_scope(report)}{caveat}; {_relay_text(len(report.relays))}; {port_fix(port)}"


def _relay_text(count: int) -> str:
    """Describe the prospects of an unreachable node that has `count` relays."""
    if not count:
        return "no relay is available: only peers that it dials itself can give it work, so expect to earn little"
    carry = "a relay carries" if count == 1 else "relays carry"
    return f"{carry} connections to it: it can earn, but transfers are slower"


def parse_public_address(text: str) -> tuple[str, int]:
    """Validate --public-address, and return its host and port."""
    host, port = parse_listen(text, "public-address")
    network = network_of(host)
    if not (network and port) or len(str(PeerAddress(network, host, port, NodeId(bytes(32))))) > ADDRESS_MAX_CHARS:
        fix = "give the IP address or DNS name and the port at which others reach this node, like 203.0.113.7:40123"
        raise LocalError(f"{text[:80]!r} cannot be dialled", field="public-address", fix=fix)
    return host, port


@asynccontextmanager
async def forward_port(
    transport: Libp2pTransport,
    listen: tuple[str, int],
    upnp: bool | None,
    notify: Callable[[str], None],
    public_address: tuple[str, int] | None = None,
) -> AsyncIterator[PortForwarding]:
    """Ask the router to forward a transport's port, and announce the address. Later changes go to `notify`.

    A `public_address` is already mapped to the port, so it is announced without asking the router.
    """
    listen_host, listen_port = listen
    if public_address is not None:
        if not listen_port:
            fix = "give the local port of the mapping too, like --listen 0.0.0.0:4002"
            raise LocalError("needs a port that does not change at each start", field="public-address", fix=fix)
        public_host, public_port = public_address
        transport.announce_forwarding(PortForwarding(public_host, {listen_port: public_port}))
        yield PortForwarding()
        return

    def on_change(forwarding: PortForwarding) -> None:
        transport.announce_forwarding(forwarding)
        notify(str(forwarding))

    async with forward_ports(listen_host, [transport.port], on_change, enabled=upnp) as forwarding:
        transport.announce_forwarding(forwarding)
        yield forwarding


async def report_reachability(
    transport: ReachableTransport, notify: Callable[[str], None], announce: Callable[[], Awaitable[None]], port: int = 0
) -> None:
    """Call `announce` when the relays change, and report changes in reachability, until cancelled.

    A report waits until the state has settled, because a node that has just found itself unreachable has not had time
    to find a relay.
    """
    last_line = reachability_line(transport.reach_report, port)
    relays = transport.reach_report.relays
    while True:
        changed = transport.reach_changed
        if transport.reach_report.relays != relays:
            relays = transport.reach_report.relays
            await announce()
        with trio.move_on_after(REACH_SETTLES_S):
            await changed.wait()
            continue
        if (line := reachability_line(transport.reach_report, port)) != last_line:
            notify(line)
            last_line = line
        await changed.wait()
