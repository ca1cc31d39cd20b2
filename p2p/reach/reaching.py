"""Assembles the components of NAT traversal: dialling, dial-back, relays and hole punching."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Protocol, cast

import trio
from libp2p.abc import IHost, INetStream
from libp2p.custom_types import TProtocol
from libp2p.network.stream.net_stream import NetStream
from libp2p.network.swarm import Swarm

from ...protocol.errors import PeerUnreachable
from ...protocol.ports.transport import RequestHandler
from ...protocol.units import NodeId, base58
from ..host.host import libp2p_id, node_of
from ..host.links import has_direct
from ..relay.circuits import Circuits
from ..relay.relay import Relay
from ..relay.wire import HOP, STOP
from ..streams.muxed import MuxedStream
from .dial_back import DIAL_BACK, DialBack
from .dialling import Dialler, bounded
from .figures import ReachFigures
from .reach import Reach
from .upgrade import UPGRADE, Upgrade


class Requests(Protocol):
    """The part of a transport that NAT traversal uses."""

    def serve(self, protocol: str, handler: RequestHandler) -> None: ...
    async def request(self, node: NodeId, protocol: str, payload: bytes, *, timeout_s: float) -> bytes: ...


class NatTraversal:
    """The NAT traversal of one transport.

    `busy` returns the number of our streams on a connection, and `direct` returns the transport's own addresses.
    """

    def __init__(
        self,
        host: IHost,
        me: NodeId,
        requests: Requests,
        count_streams: Callable[[Any], int],
        direct_addresses: Callable[[], tuple[str, ...]],
        *,
        relay: bool,
    ) -> None:
        self._host = host
        self._requests = requests
        self._network = cast(Swarm, host.get_network())
        self.circuits = Circuits(self._network, self._open_raw, self._on_relayed_connection)
        self.dialler = Dialler(self._network, self.circuits, me)
        self.reach = Reach(
            self.dialler,
            self.circuits,
            self._network,
            self._request,
            direct_addresses,
            self._supports_protocol,
            is_relay=relay,
        )
        self._dial_back = DialBack(self._network, self.reach.serves_dial_backs)
        self._upgrade = Upgrade(self._network, self._request, self.reach.own_endpoints, count_streams)
        self._relay = Relay(self._network, self._open_stop) if relay else None
        self._nursery: trio.Nursery | None = None
        requests.serve(DIAL_BACK, self._dial_back.answer)
        requests.serve(UPGRADE, self._upgrade.answer)
        self._accept(STOP, self.circuits.called)
        if self._relay is not None:
            self._accept(HOP, self._relay.serve)

    async def run(self) -> None:
        """Keep us reachable until cancelled."""
        async with trio.open_nursery() as self._nursery:
            self._nursery.start_soon(self.reach.run)

    def stop(self) -> None:
        """Stop dialling, because the transport is about to disconnect all peers."""
        if self._nursery is not None:
            self._nursery.cancel_scope.cancel()

    def needed_peers(self) -> set[NodeId]:
        """Return the peers whose connections carry a relay reservation or a circuit, in either direction."""
        peers = {*self.reach.report.relays, *(self._relay.holders if self._relay else ())}
        for peer, connections in self._network.connections.items():
            streams = (stream for connection in connections for stream in connection.get_streams())
            if any(stream.get_protocol() == HOP for stream in streams) and (node := node_of(peer)) is not None:
                peers.add(node)
        return peers

    def figures(self) -> ReachFigures:
        """Return the current metrics."""
        relay = self._relay
        upgrade = self._upgrade
        return ReachFigures(
            report=self.reach.report,
            called_back=dict(self._dial_back.served),
            upgraded={"direct": upgrade.done, "relayed": upgrade.failed},
            reservations=len(relay.holders) if relay else 0,
            circuits=relay.circuits if relay else 0,
            relayed_bytes=relay.bytes if relay else 0,
            relay_granted=dict(relay.granted) if relay else {},
            relay_refused=dict(relay.refused) if relay else {},
        )

    def _accept(self, protocol: str, serve: Callable[[NodeId, MuxedStream], Awaitable[None]]) -> None:
        """Register a handler for unframed streams. The handler must limit their lifetime."""

        async def handle_stream(stream: INetStream) -> None:
            peer = node_of(stream.muxed_conn.peer_id)
            if peer is None:
                await stream.reset()
            else:
                await serve(peer, MuxedStream(cast(NetStream, stream)))

        self._host.set_stream_handler(TProtocol(protocol), handle_stream)

    def _on_relayed_connection(self, peer: NodeId) -> None:
        """Start upgrading the connection of a peer that has reached us through a relay."""
        if self._nursery is not None:
            self._nursery.start_soon(self._upgrade.run, peer)

    async def _request(self, node: NodeId, protocol: str, payload: bytes, timeout_s: float) -> bytes:
        return await self._requests.request(node, protocol, payload, timeout_s=timeout_s)

    def _supports_protocol(self, node: NodeId, protocol: str) -> bool:
        return bool(self._host.get_peerstore().supports_protocols(libp2p_id(node), [protocol]))

    async def _open_raw(self, node: NodeId, protocol: str) -> MuxedStream:
        """Open a stream on an existing direct connection, without dialling."""
        if not has_direct(self._network, node):
            raise PeerUnreachable(f"there is no direct connection with {base58(node)}")
        stream = await bounded(
            lambda: self._host.new_stream(libp2p_id(node), [TProtocol(protocol)]), f"open {protocol} to", node
        )
        return MuxedStream(cast(NetStream, stream))

    async def _open_stop(self, node: NodeId) -> MuxedStream:
        return await self._open_raw(node, STOP)
