"""What a node says of how it can be reached, and what that means for what it earns."""

from __future__ import annotations

import ipaddress
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Protocol

import trio

from ..p2p.limits.reach import REACH_SETTLES_S
from ..p2p.reach.figures import ReachReport
from ..p2p.reach.reachability import NatMapping, ReachVerdict, is_public
from ..p2p.upnp import PortForwarding, forward_ports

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
    """What is needed of a transport; a Libp2pTransport has it."""

    @property
    def reach_report(self) -> ReachReport: ...
    @property
    def reach_changed(self) -> trio.Event: ...


def reach_scope(report: ReachReport) -> str:
    """Who can dial, by the address that peers see."""
    hosts = report.seen_as
    if any(is_public(host) for host in hosts):
        return "from the internet"
    own = hosts and all(ipaddress.ip_address(host).is_loopback for host in hosts)
    return "on this machine" if own else "in this network"


def port_fix(port: int) -> str:
    """The advice for a node that listens on `port` and cannot be dialled; 0 stands for any free port."""
    if port:
        return f"forward TCP port {port} on your router to this machine, and listen on it (--listen 0.0.0.0:{port})"
    return "forward a TCP port on your router to this machine, and listen on it (--listen 0.0.0.0:4002)"


def reachability_line(report: ReachReport, port: int = 0) -> str:
    """One line for the operator of a node that listens on `port`."""
    certain = "" if report.verdict is report.leaning else ", according to the one peer that has tried"
    match report.leaning:
        case ReachVerdict.UNKNOWN:
            return "reachability is not known yet: fewer than two peers have tried to dial this node"
        case ReachVerdict.REACHABLE:
            who = "every peer" if any(map(is_public, report.seen_as)) else "peers there"
            return f"reachable {reach_scope(report)} at {report.seen_as[0]}{certain}: {who} can give it work"
        case ReachVerdict.UNREACHABLE:
            return f"not reachable {reach_scope(report)}{certain}; {_relayed(len(report.relays))}; {port_fix(port)}"


def _relayed(count: int) -> str:
    """What unreachable means for the operator, by the number of relays."""
    if not count:
        return "no relay is available: only peers that it dials itself can give it work, so expect to earn little"
    carry = "a relay carries" if count == 1 else "relays carry"
    return f"{carry} connections to it: it can earn, but transfers are slower"


@asynccontextmanager
async def forward_port(
    transport: Libp2pTransport, listen_host: str, upnp: bool | None, say: Callable[[str], None]
) -> AsyncIterator[PortForwarding]:
    """Have the router forward a running transport's port, and announce that address. `say` hears of later changes."""

    def changed(forwarding: PortForwarding) -> None:
        transport.announce_forwarding(forwarding)
        say(str(forwarding))

    async with forward_ports(listen_host, [transport.port], changed, enabled=upnp) as forwarding:
        transport.announce_forwarding(forwarding)
        yield forwarding


async def tell_changes(
    transport: ReachableTransport, say: Callable[[str], None], announce: Callable[[], Awaitable[None]], port: int = 0
) -> None:
    """`announce` our addresses anew when they change, and say so once nothing has changed for a moment: no relay can
    have been found yet when one is first needed. Until cancelled."""
    said = reachability_line(transport.reach_report, port)
    relays = transport.reach_report.relays
    while True:
        changed = transport.reach_changed
        if transport.reach_report.relays != relays:
            relays = transport.reach_report.relays
            await announce()
        with trio.move_on_after(REACH_SETTLES_S):
            await changed.wait()
            continue
        if (line := reachability_line(transport.reach_report, port)) != said:
            say(line)
            said = line
        await changed.wait()
