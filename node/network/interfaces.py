"""Finds this machine's addresses by reading its network interfaces, without sending a packet."""

from __future__ import annotations

import ipaddress
import socket
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, get_args

import psutil

from ...common import wsl

Kind = Literal["internet", "VPN", "LAN", "this PC only"]
_CONTAINER_INTERFACES = ("docker", "br-", "veth", "virbr", "cni", "podman")
_VPN_INTERFACES = ("tailscale", "wg", "zt", "tun", "utun")
_TAILSCALE = (ipaddress.ip_network("100.64.0.0/10"), ipaddress.ip_network("fd7a:115c:a1e0::/48"))
_UNSTABLE_IPV6 = 0x01 | 0x08 | 0x20 | 0x40  # the kernel's flags: temporary, duplicate, deprecated, tentative


@dataclass(frozen=True, slots=True)
class Interface:
    """An interface that is up."""

    name: str
    addresses: tuple[str, ...]
    has_default_route: bool = False
    is_wireguard: bool = False


def usable_addresses(interfaces: list[Interface]) -> dict[str, Kind]:
    """Map each usable address to where it is reachable from, with IPv4 first, then by widest reach."""
    candidates: list[tuple[tuple[int, int, bool], str, Kind]] = []
    local_kind: Kind = "this PC only" if wsl.is_behind_nat() else "LAN"
    for interface in interfaces:
        routed = interface.has_default_route
        if interface.name.startswith(_CONTAINER_INTERFACES) and not routed:
            continue
        for ip in map(ipaddress.ip_address, interface.addresses):
            if interface.name == "lo" and not ip.is_global:  # such as WSL2's DNS proxy
                continue
            is_vpn = interface.is_wireguard or interface.name.startswith(_VPN_INTERFACES)
            # With the default route, 100.64.0.0/10 is a carrier's NAT.
            is_vpn = is_vpn or (not routed and any(ip in network for network in _TAILSCALE))
            private_kind: Kind = "VPN" if is_vpn else local_kind
            kind: Kind = "internet" if ip.is_global else private_kind
            if not (ip.is_loopback or ip.is_link_local or (ip.version == 6 and kind == local_kind)):
                candidates.append(((ip.version, get_args(Kind).index(kind), not routed), str(ip), kind))
    return {address: kind for _, address, kind in sorted(candidates)}


def read_interfaces() -> list[Interface]:
    """Return the interfaces that are up, without their temporary IPv6 addresses, which change daily."""
    status = psutil.net_if_stats()
    routed = {row[0] for row in _read_table("/proc/net/route") if row[1:2] == ["00000000"]}
    unstable = {
        str(ipaddress.IPv6Address(int(row[0], 16)))
        for row in _read_table("/proc/net/if_inet6")
        if int(row[4], 16) & _UNSTABLE_IPV6
    }
    return [
        Interface(
            name,
            tuple(
                entry.address.partition("%")[0]
                for entry in entries
                if entry.family in (socket.AF_INET, socket.AF_INET6) and entry.address not in unstable
            ),
            has_default_route=name in routed,
            is_wireguard=["DEVTYPE=wireguard"] in _read_table(f"/sys/class/net/{name}/uevent"),
        )
        for name, entries in psutil.net_if_addrs().items()
        if name not in status or status[name].isup
    ]


def _read_table(path: str) -> list[list[str]]:
    try:
        return [line.split() for line in Path(path).read_text(errors="replace").splitlines()]
    except OSError:
        return []
