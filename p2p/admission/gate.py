"""Replaces py-libp2p's handler of inbound connections with one that enforces `ConnectionLimits`.

The library's handler waits until the network stops, not until the connection ends. Closed connections therefore keep
counting against its limit, and a node stops accepting after 128 of them.
"""

from __future__ import annotations

from typing import Any

import structlog
import trio
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.network.swarm import Swarm

from ...protocol.causes import shortened
from ...protocol.limits.shared import SHUTDOWN_TIMEOUT_S
from .connection_limits import ConnectionLimits, host_of

_log = structlog.get_logger()


class Admission:
    """Admits and tracks a swarm's inbound connections, from the first byte of the handshake until they close."""

    def __init__(self, network: Swarm) -> None:
        self._network = network
        self.limits = ConnectionLimits()
        network._handle_inbound_connection = self.handle  # type: ignore[assignment,method-assign]

    async def handle(self, socket: Any, listen_address: Any) -> None:
        """Serve one accepted socket until its connection ends; raises nothing but cancellation."""
        host = host_of(socket.get_remote_address())
        cause = self.limits.enter(host, trio.current_time())
        if cause:
            _log.info("connection_refused", host=host, cause=cause)
            await self._close(socket)
            return
        try:
            await self._serve(socket, listen_address)
        finally:
            self.limits.leave(host)

    async def _serve(self, socket: Any, listen_address: Any) -> None:
        try:
            connection: Any = await self._network.upgrade_inbound_raw_conn(RawConnection(socket, False), listen_address)
            await connection.event_shutting_down.wait()
            with trio.move_on_after(SHUTDOWN_TIMEOUT_S):
                await connection.event_closed.wait()
        except Exception as error:
            # Any error in an untrusted peer's handshake must end only this connection.
            _log.debug("connection_failed", cause=shortened(repr(error), 200))
        finally:
            await self._close(socket)

    async def _close(self, socket: Any) -> None:
        with trio.CancelScope(shield=True, deadline=trio.current_time() + SHUTDOWN_TIMEOUT_S):
            try:
                await socket.close()
            except Exception as error:
                # The socket is already closed, for which the library has many exception types.
                _log.debug("connection_gone", cause=shortened(repr(error), 200))
