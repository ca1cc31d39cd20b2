"""Chooses TCP ports for nodes, which bind them only seconds later."""

from __future__ import annotations

import atexit
import errno
import socket
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from ...common.platforms import is_linux


def can_bind(host: str, port: int) -> bool:
    """Return whether a server could listen on this address now."""
    try:
        socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
    except OSError:
        return False
    return True


def held_port(host: str) -> int:
    """Return a free port that the kernel gives to no other socket while this process lives, or 0 if none can be held.

    It is bound without listening, so on Linux a server that names it can still listen on it.
    """
    if is_linux():
        with suppress(OSError), ExitStack() as stack:
            holder = stack.enter_context(socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET))
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            holder.bind((host, 0))
            atexit.register(stack.pop_all().close)
            return int(holder.getsockname()[1])
    return 0


@contextmanager
def reserved_port(host: str, ports: Iterable[int]) -> Iterator[int]:
    """Reserve and yield the first free port of `ports`, or 0 if none is free.

    The node binds the port only seconds later. Meanwhile, an abstract Unix socket named after the port keeps other
    starting nodes from choosing it. Like a port, that name belongs to the network namespace and is released when the
    process exits.
    """
    with socket.socket(socket.AF_UNIX) as marker:
        yield next((port for port in ports if can_bind(host, port) and _try_reserve(marker, port)), 0)


def _try_reserve(marker: socket.socket, port: int) -> bool:
    """Try to reserve `port`. This always succeeds on a system without abstract sockets."""
    try:
        marker.bind(f"\0cyxnode-port-{port}")
    except OSError as error:
        return error.errno != errno.EADDRINUSE
    return True
