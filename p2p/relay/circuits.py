"""The client side of circuit relay: making reservations, and dialling and accepting relayed connections.

A circuit carries an ordinary Noise and yamux connection, which is authenticated and encrypted end to end. A relay that
lies about the caller can therefore only make a handshake fail. Circuits are accepted only from relays at which this
node has a reservation, and at most CIRCUITS_INBOUND_MAX at a time.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

import structlog
import trio
from libp2p.connection_types import ConnectionType
from libp2p.io.exceptions import ConnectionClosedError
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.network.swarm import Swarm
from multiaddr import Multiaddr

from ...protocol.causes import shortened
from ...protocol.errors import PeerUnreachable, RemoteError
from ...protocol.limits.shared import SHUTDOWN_TIMEOUT_S
from ...protocol.units import NodeId, base58
from ..host.host import libp2p_id, node_of
from ..limits.reach import CIRCUITS_INBOUND_MAX, RELAY_RESERVATION_S
from ..limits.transport import CONNECTION_WRITE_TIMEOUT_S, RESET_TIMEOUT_S
from ..peer_id import peer_id_text
from ..streams.muxed import MuxedStream
from .wire import HOP, HopMessage, Status, StopMessage, connect_through, peer_of, read_message, write_message

OpenRaw = Callable[[NodeId, str], Awaitable[MuxedStream]]
"""Opens a stream on an existing direct connection, without dialling."""
_log = structlog.get_logger()


class CircuitStream:
    """Adapts a relayed stream to the socket interface that py-libp2p expects."""

    def __init__(self, stream: MuxedStream) -> None:
        self._stream = stream
        self.ended = trio.Event()

    async def read(self, n: int | None = None) -> bytes:
        """Return between 1 and `n` bytes; b'' at the end."""
        try:
            return await self._stream.read(n if n is not None else 65_536)
        except PeerUnreachable as error:
            raise ConnectionClosedError(str(error), transport="relay") from error

    async def write(self, data: bytes) -> None:
        """Write all of `data` even if cancelled, since a partial Noise packet would corrupt the connection."""
        with trio.CancelScope(shield=True, deadline=trio.current_time() + CONNECTION_WRITE_TIMEOUT_S) as timeout_scope:
            try:
                await self._stream.write(data)
            except PeerUnreachable as error:
                raise ConnectionClosedError(str(error), transport="relay") from error
        if timeout_scope.cancelled_caught:
            await self._stream.reset()
            raise ConnectionClosedError("the peer stopped reading", transport="relay")

    async def close(self) -> None:
        """End our side, so that what was sent arrives; the relay ends the other soon after."""
        if self.ended.is_set():
            return
        self.ended.set()
        with trio.CancelScope(shield=True, deadline=trio.current_time() + RESET_TIMEOUT_S):
            with suppress(PeerUnreachable):
                await self._stream.close_write()
            await self._stream.release()

    def get_remote_address(self) -> tuple[str, int] | None:
        """Return None, because the relay's address is not the peer's."""
        return None


class Circuits:
    """A node's relay client. `open_raw` opens streams to relays, and `on_call` is called with each inbound peer."""

    def __init__(self, network: Swarm, open_raw: OpenRaw, on_call: Callable[[NodeId], None]) -> None:
        self._network = network
        self._open_raw = open_raw
        self._on_call = on_call
        self._reserved_until_s: dict[NodeId, float] = {}
        self._inbound = 0

    def holds(self, relay: NodeId) -> bool:
        """Return whether this node has a valid reservation at `relay`."""
        return self._reserved_until_s.get(relay, 0.0) > trio.current_time()

    def drop(self, relay: NodeId) -> None:
        """Forget the reservation at a relay that is disconnected or no longer needed."""
        self._reserved_until_s.pop(relay, None)

    async def reserve(self, relay: NodeId) -> None:
        """Make a reservation at a connected relay. Raises PeerUnreachable or RemoteError."""
        stream = await self._open_raw(relay, HOP)
        try:
            await write_message(stream, HopMessage(type=HopMessage.RESERVE))
            answer = await read_message(stream, HopMessage)
        finally:
            await stream.reset()
        if answer.type != HopMessage.STATUS or answer.status != Status.OK:
            raise RemoteError(f"the relay refused: {_status_text(answer.status)}", peer=relay)
        self._reserved_until_s[relay] = trio.current_time() + RELAY_RESERVATION_S

    async def dial(self, relay: NodeId, target: NodeId) -> None:
        """Connect to `target` through a connected relay. Raises PeerUnreachable or RemoteError."""
        stream = await self._open_raw(relay, HOP)
        completed = False
        try:
            await write_message(stream, connect_through(target))
            answer = await read_message(stream, HopMessage)
            if answer.type != HopMessage.STATUS or answer.status != Status.OK:
                raise PeerUnreachable(f"the relay refused the connection: {_status_text(answer.status)}")
            raw = _raw_connection(CircuitStream(stream), relay, target, initiator=True)
            await self._network.upgrade_outbound_raw_conn(raw, libp2p_id(target))
            completed = True
        finally:
            if not completed:
                await stream.reset()

    async def called(self, relay: NodeId, stream: MuxedStream) -> None:
        """Serve a STOP stream until the connection that it carries ends. Only cancellation propagates."""
        if not self.holds(relay) or self._inbound >= CIRCUITS_INBOUND_MAX:
            _log.info("circuit_refused", peer=base58(relay), cause="total" if self.holds(relay) else "reservation")
            await stream.reset()
            return
        self._inbound += 1
        try:
            await self._accept(relay, stream)
        except Exception as error:
            # Any error in an untrusted peer's handshake must end only this circuit.
            _log.debug("circuit_failed", peer=base58(relay), cause=shortened(repr(error), 200))
        finally:
            self._inbound -= 1
            await stream.reset()

    async def _accept(self, relay: NodeId, stream: MuxedStream) -> None:
        request = await read_message(stream, StopMessage)
        if request.type != StopMessage.CONNECT:
            raise RemoteError("the message is not a connect request", peer=relay)
        source = peer_of(request)
        await write_message(stream, StopMessage(type=StopMessage.STATUS, status=Status.OK))
        circuit = CircuitStream(stream)
        connection = await self._network.upgrade_inbound_raw_conn(
            _raw_connection(circuit, relay, source, initiator=False),
            Multiaddr(f"/p2p/{peer_id_text(relay)}/p2p-circuit"),
        )
        authenticated_peer = node_of(connection.peer_id)
        if authenticated_peer is not None:
            self._on_call(authenticated_peer)
        await connection.event_shutting_down.wait()  # type: ignore[attr-defined]
        with trio.move_on_after(SHUTDOWN_TIMEOUT_S):
            await connection.event_closed.wait()  # type: ignore[attr-defined]


def _raw_connection(circuit: CircuitStream, relay: NodeId, peer: NodeId, *, initiator: bool) -> RawConnection:
    path = Multiaddr(f"/p2p/{peer_id_text(relay)}/p2p-circuit/p2p/{peer_id_text(peer)}")
    return RawConnection(circuit, initiator, ConnectionType.RELAYED, [path])  # type: ignore[arg-type]


def _status_text(status: Status.ValueType) -> str:
    try:
        return str(Status.Name(status)).lower().replace("_", " ")
    except ValueError:
        return str(status)
