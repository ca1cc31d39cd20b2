"""Opens TCP connections from a fixed source port.

An endpoint-independent NAT maps that port to the same external port for every peer, which identifies the kind of NAT
and gives an endpoint for hole punching. Nothing listens on the port. SO_REUSEADDR lets connections to different peers
share it.
"""

from __future__ import annotations

import errno
import ipaddress
import os
import socket

import trio
from libp2p.io.trio import TrioTCPStream
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.network.swarm import Swarm

from ...protocol.errors import PeerUnreachable
from ...protocol.limits.shared import SHUTDOWN_TIMEOUT_S
from ...protocol.units import NodeId
from ..host.host import libp2p_id


class SourceTaken(PeerUnreachable):
    """The source port is unavailable, because a connection from it to the same address has only just ended."""


def free_port() -> int:
    """Return an unused port, or 0 (any port) if none can be found."""
    try:
        # The library's DCUtR reuses the listening port, but ours is bound exclusively.
        with socket.socket() as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.bind(("0.0.0.0", 0))
            return int(probe.getsockname()[1])
    except OSError:
        return 0


async def dial_from(source_port: int, host: str, port: int, *, initiator: bool = True) -> RawConnection:
    """Open a TCP connection from `source_port`, or from any port if it is 0.

    Two simultaneous dials form one connection, so `initiator` says which side starts the handshake. The caller must set
    a timeout. Raises PeerUnreachable or SourceTaken.
    """
    family = socket.AF_INET6 if ipaddress.ip_address(host).version == 6 else socket.AF_INET
    sock = trio.socket.socket(family, socket.SOCK_STREAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        await sock.bind(("::" if family == socket.AF_INET6 else "0.0.0.0", source_port))
        await sock.connect((host, port))
    except OSError as error:
        sock.close()
        error_type = SourceTaken if error.errno in (errno.EADDRINUSE, errno.EADDRNOTAVAIL) else PeerUnreachable
        cause = os.strerror(error.errno) if error.errno else str(error)
        raise error_type(f"{cause} at {host}, port {port}") from error
    except BaseException:
        sock.close()
        raise
    return RawConnection(TrioTCPStream(trio.SocketStream(sock)), initiator)


async def upgrade(network: Swarm, raw: RawConnection, node: NodeId) -> None:
    """Upgrade a socket to a libp2p connection as its initiator. On any error, close the socket and re-raise."""
    completed = False
    try:
        await network.upgrade_outbound_raw_conn(raw, libp2p_id(node))
        completed = True
    finally:
        if not completed:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + SHUTDOWN_TIMEOUT_S):
                await raw.close()
