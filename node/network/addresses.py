"""The addresses under which a network is advertised, and where it listens."""

from __future__ import annotations

import ipaddress
from collections.abc import Mapping
from dataclasses import dataclass

from msgspec.structs import replace

from ...common import wsl
from ...p2p.addresses import parse_address
from ...p2p.peer_id import peer_id_text
from ...protocol.errors import LocalError
from ...protocol.hosts import is_loopback, parse_ip
from ...protocol.units import NodeId
from .state import NetworkState

LOOPBACK = "127.0.0.1"
AUTO = "auto"
ALL_INTERFACES = ("0.0.0.0", "::")


@dataclass(frozen=True, slots=True)
class Address:
    """An advertised address.

    `kind` says from where it is reachable, or is "lost" if this machine no longer seems to have the address.
    """

    host: str
    kind: str


def advertised_addresses(
    state: NetworkState, local_addresses: Mapping[str, str], router: Address | None
) -> list[Address]:
    """Return the addresses to advertise: --host, the router's, and the local ones that are listened on.

    Plain HTTP uses only the first address. So if the machine has lost the address of --host, its current addresses take
    over: a lost LAN or VPN address is dropped, and a lost public one comes last.
    """
    first = {state.host: _kind_of_host(state.host, local_addresses)} if state.host else {}
    others = dict(local_addresses) if state.listen in ALL_INTERFACES else {}
    if state.host_was_own and others and first.get(state.host) == "lost":
        others |= first if ipaddress.ip_address(state.host).is_global else {}
        first = {}
    elif not first and state.listen not in ALL_INTERFACES:
        others[state.listen] = _kind_of_host(state.listen, local_addresses)
    addresses = [Address(host, kind) for host, kind in (first | others).items()]
    if router is not None and router not in addresses:
        addresses.insert(len(first), router)
    return addresses


def with_host_noted(state: NetworkState, local_addresses: Mapping[str, str]) -> NetworkState:
    """Return `state`, noting whether --host has been a local address as opposed to a forwarding router's."""
    return replace(state, host_was_own=state.host_was_own or str(parse_ip(state.host)) in local_addresses)


def _kind_of_host(host: str, local_addresses: Mapping[str, str]) -> str:
    """Classify `host` by where it is reachable from.

    A public address that is not local is assumed to be the router's, unless the machine has a public address of the
    same IP version itself.
    """
    if is_loopback(host):
        return "this machine"
    if (ip := parse_ip(host)) is None:
        return "DNS name"
    if str(ip) in local_addresses:
        return local_addresses[str(ip)]
    is_public = any(
        kind == "internet" and (":" in address) == (ip.version == 6) for address, kind in local_addresses.items()
    )
    return "internet" if ip.is_global and not is_public else "lost"


def parse_host(text: str) -> str:
    """Validate --host, and return the IP address or DNS name, or an empty string for "auto"."""
    if text == AUTO:
        return ""
    host = text.strip("[]")
    try:
        if parse_ip(host) is None and host.rpartition(".")[2].isdigit():
            raise LocalError("a mistyped IPv4 address")
        parse_address(peer_address(host, 1, NodeId(bytes(32))))
    except LocalError:
        fix = "give the IP address or DNS name by which others reach this machine, without a port"
        raise LocalError(f"{text[:80]!r} cannot be dialled", field="host", fix=fix) from None
    return host


def parse_bind_address(text: str) -> str:
    """Validate --listen, and return the IP address to bind."""
    if (ip := parse_ip(text.strip("[]"))) is None:
        fix = "give an address of this machine or 0.0.0.0; the ports are set by --rpc-port and --peer-port"
        raise LocalError(f"{text[:80]!r} is not an IP address", field="listen", fix=fix)
    return str(ip)


def default_listen(host: str) -> str:
    """Return the address to bind by default: loopback if `host` is loopback, and otherwise all interfaces."""
    if is_loopback(host):
        return host if parse_ip(host) else LOOPBACK
    return "::" if ":" in host else "0.0.0.0"


def peer_address(host: str, port: int, node: NodeId) -> str:
    ip = parse_ip(host)
    return f"/{f'ip{ip.version}' if ip else 'dns4'}/{host}/tcp/{port}/p2p/{peer_id_text(node)}"


def reach_warnings(state: NetworkState, addresses: list[Address]) -> list[str]:
    """Return warnings about members who will be unable to reach the network at these addresses."""
    kinds = {address.kind for address in addresses}
    fix = "(fix: run again with --host ADDRESS)"
    if not addresses:
        return ["this machine has no network address; it will be advertised as soon as there is one"]
    if kinds == {"this machine"}:
        return [f"{addresses[0].host} is a loopback address: no other machine can join with this invite {fix}"]
    if is_loopback(state.listen):
        return [f"the network listens on {state.listen}: other machines reach it only through a tunnel or proxy"]
    if "this PC only" in kinds and "VPN" not in kinds:
        exception = (
            f", unless Windows forwards the ports of {state.host} to it" if len(kinds) > 1 and state.host else ""
        )
        return [f"{wsl.NAT_PROBLEM}{exception} (fix: {wsl.NAT_FIX})"]
    return [
        f"{address.host} is not an address of this machine; it may have changed (fix: unless a router forwards it "
        f"here, run again with --host {AUTO} or another address)"
        for address in addresses
        if address.kind == "lost"
    ]


def limited_reach(state: NetworkState, addresses: list[Address]) -> str:
    """Say who can join if that is not the whole internet, as behind most routers. Otherwise return an empty string."""
    kinds = {address.kind for address in addresses}
    scopes = [(address.kind, ":" in address.host) for address in addresses]
    if reach_warnings(state, addresses) or "DNS name" in kinds or ("internet", False) in scopes:
        return ""
    conditions = {"LAN": "in the same LAN", "VPN": "on the same VPN", "internet": "with IPv6"}
    condition = " or ".join(text for kind, text in conditions.items() if kind in kinds)
    ports = state.peer_port if state.cluster_rpc else f"{state.rpc_port} and {state.peer_port}"
    return (
        f"Only machines {condition} can join. For others, use a VPN such as Tailscale, or forward TCP {ports} "
        "on your router and run again with --host PUBLIC_ADDRESS."
    )
