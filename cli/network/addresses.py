"""The addresses under which a network is advertised, and where it listens."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from dataclasses import dataclass

from msgspec.structs import replace

from ...p2p.addresses import parse_address
from ...p2p.peer_id import peer_id_text
from ...protocol.callers import is_loopback
from ...protocol.errors import LocalError
from ...protocol.units import NodeId
from .state import NetworkState

LOOPBACK = "127.0.0.1"
AUTO = "auto"
ALL_INTERFACES = ("0.0.0.0", "::")


@dataclass(frozen=True, slots=True)
class Address:
    """`kind` says who can reach it; "lost" is one that this machine seems to have had."""

    host: str
    kind: str
    rpc_port: int
    peer_port: int


def advertised_addresses(state: NetworkState, own: Mapping[str, str], router: Address | None) -> list[Address]:
    """--host, the router's address, and those of the machine's `own` on which the network listens.

    A --host that the machine once had and has lost gives way to its present addresses, since plain HTTP uses only the
    first: a LAN or VPN address is withdrawn, and a public one comes last.
    """
    first = {state.host: _kind_of_host(state.host, own)} if state.host else {}
    others = dict(own) if state.listen in ALL_INTERFACES else {}
    if state.host_was_own and others and first.get(state.host) == "lost":
        others |= first if ipaddress.ip_address(state.host).is_global else {}
        first = {}
    elif not first and state.listen not in ALL_INTERFACES:
        others[state.listen] = _kind_of_host(state.listen, own)
    found = [Address(host, kind, state.rpc_port, state.peer_port) for host, kind in (first | others).items()]
    if router is not None and router not in found:
        found.insert(len(first), router)
    return found


def with_host_noted(state: NetworkState, own: Mapping[str, str]) -> NetworkState:
    """Remember that --host is one of the machine's `own` addresses, and not that of a router which forwards to it."""
    return replace(state, host_was_own=state.host_was_own or str(_ip(state.host)) in own)


def _kind_of_host(host: str, own: Mapping[str, str]) -> str:
    """A public address that the machine lacks is its router's, unless the machine has a public address itself."""
    if is_loopback(host):
        return "this machine"
    if (ip := _ip(host)) is None:
        return "DNS name"
    if str(ip) in own:
        return own[str(ip)]
    is_public = any(kind == "internet" and (":" in one) == (ip.version == 6) for one, kind in own.items())
    return "internet" if ip.is_global and not is_public else "lost"


def checked_host(text: str) -> str:
    """An IP address or DNS name that peers could dial; empty for "auto"."""
    if text == AUTO:
        return ""
    host = text.strip("[]")
    try:
        if _ip(host) is None and host.rpartition(".")[2].isdigit():
            raise LocalError("a mistyped IPv4 address")
        parse_address(peer_address(host, 1, NodeId(bytes(32))))
    except LocalError:
        fix = "give the IP address or DNS name by which others reach this machine, without a port"
        raise LocalError(f"{text[:80]!r} cannot be dialled", field="host", fix=fix) from None
    return host


def checked_listen(text: str) -> str:
    """An IP address to bind."""
    if (ip := _ip(text.strip("[]"))) is None:
        fix = "give an address of this machine or 0.0.0.0; the ports are set by --rpc-port and --peer-port"
        raise LocalError(f"{text[:80]!r} is not an IP address", field="listen", fix=fix)
    return str(ip)


def default_listen(host: str) -> str:
    """All interfaces; only loopback if that is what is advertised."""
    if is_loopback(host):
        return host if _ip(host) else LOOPBACK
    return "::" if ":" in host else "0.0.0.0"


def peer_address(host: str, port: int, node: NodeId) -> str:
    ip = _ip(host)
    return f"/{f'ip{ip.version}' if ip else 'dns4'}/{host}/tcp/{port}/p2p/{peer_id_text(node)}"


def reach_warnings(state: NetworkState, addresses: list[Address]) -> list[str]:
    """Why some invited people will not reach the network."""
    kinds = {address.kind for address in addresses}
    fix = "(fix: run again with --host ADDRESS)"
    if not addresses:
        return ["this machine has no network address; it will be advertised as soon as there is one"]
    if kinds == {"this machine"}:
        return [f"{addresses[0].host} is a loopback address: no other machine can join with this invite {fix}"]
    if is_loopback(state.listen):
        return [f"the network listens on {state.listen}: other machines reach it only through a tunnel or proxy"]
    found = [
        f"{address.host} is not an address of this machine; it may have changed (fix: unless a router forwards it "
        f"here, run again with --host {AUTO} or another address)"
        for address in addresses
        if address.kind == "lost"
    ]
    near = [(one.kind, ":" in one.host) for one in addresses]
    if not found and "DNS name" not in kinds and ("internet", False) not in near:
        ways = {"LAN": "in the same LAN", "VPN": "on the same VPN", "internet": "with IPv6"}
        who = " or ".join(text for kind, text in ways.items() if kind in kinds)
        ports = state.peer_port if state.cluster_rpc else f"{state.rpc_port} and {state.peer_port}"
        found.append(
            f"only machines {who} can join. For others, use a VPN such as Tailscale, or forward TCP {ports} on your "
            "router and run again with --host PUBLIC_ADDRESS"
        )
    return found


def _ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None
