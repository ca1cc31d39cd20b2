"""Finds ports for servers that bind them only later, or again after a restart.

A port that the kernel has chosen is no good for that: while it is free, any other test's socket may get it.
"""

import atexit
import socket
from contextlib import ExitStack, suppress

HOST = "127.0.0.1"
PORTS = range(21_000, 22_000, 2)  # below the ephemeral ports


def spare_port() -> int:
    """Return a free TCP port whose successor is free too. Its UDP port reserves both until this process ends."""
    for port in PORTS:
        with suppress(OSError), ExitStack() as reservation:
            reservation.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind((HOST, port))
            for tcp_port in (port, port + 1):
                with socket.socket() as probe:
                    probe.bind((HOST, tcp_port))
            atexit.register(reservation.pop_all().close)
            return port
    raise AssertionError(f"no port in {PORTS} is free")
