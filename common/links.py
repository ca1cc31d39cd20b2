"""Notices when this machine's network links change, such as Wi-Fi that connects after a service has started."""

from __future__ import annotations

import errno
import socket
from contextlib import suppress
from pathlib import Path

import psutil

from .ticks import next_tick

LINK_POLL_S = 2.0


def link_state() -> frozenset[str]:
    """Return the IPv4 addresses of the connected interfaces, and the default routes, in a form to be compared."""
    state = set[str]()
    with suppress(OSError):  # a sandbox may hide the interfaces or the routing table
        status = psutil.net_if_stats()
        for name, entries in psutil.net_if_addrs().items():
            if name not in status or status[name].isup:
                state.update(entry.address for entry in entries if entry.family == socket.AF_INET)
        routes = map(str.split, Path("/proc/net/route").read_text(errors="replace").splitlines())
        state.update(f"{route[0]} via {route[2]}" for route in routes if route[1:2] == ["00000000"])
    return frozenset(state)


async def wait_for_link_change(previous_state: frozenset[str]) -> None:
    """Wait until `link_state` returns something other than `previous_state`."""
    while link_state() == previous_state:
        await next_tick(LINK_POLL_S)


def lacks_address(host: str) -> bool:
    """Return whether no interface has the address `host` now, so that nothing can listen on it."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False
