"""Decides whether a process uses mDNS to find peers on the LAN."""

from __future__ import annotations

import socket

import psutil

from ..protocol.hosts import parse_ip


def wants_lan(host: str, choice: bool | None) -> bool:
    """Return whether a process that listens on `host` should use mDNS.

    An explicit `choice` wins. Otherwise mDNS is on if the process is reachable from other machines, but only at private
    addresses.
    """
    if choice is not None:
        return choice
    family = {"0.0.0.0": socket.AF_INET, "::": socket.AF_INET6}.get(host)
    interfaces = psutil.net_if_addrs().values() if family else ()
    hosts = (
        [entry.address for interface in interfaces for entry in interface if entry.family == family]
        if family
        else [host]
    )
    addresses = [parse_ip(text.partition("%")[0]) for text in hosts]
    external = [ip for ip in addresses if ip is not None and not (ip.is_loopback or ip.is_link_local)]
    return bool(external) and None not in addresses and all(ip.is_private for ip in external)
