"""Puts a member gate in front of every stream of a libp2p host, including those of the library's own protocols."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import trio
from libp2p.abc import IMuxedConn, INetStream
from libp2p.custom_types import TProtocol
from libp2p.network.connection.swarm_connection import SwarmConn
from libp2p.network.exceptions import SwarmException
from libp2p.network.swarm import Swarm
from libp2p.peer.id import ID

from ...protocol.limits.shared import SHUTDOWN_TIMEOUT_S
from ...protocol.units import NodeId
from ..host.host import node_of
from ..host.links import links
from .gate import MemberGate


def install_gate(host: Any, network: Swarm, gate: MemberGate) -> None:
    """Report the host's connections to `gate`, and make its streams wait for the gate's permission."""
    add_connection = network.add_conn
    new_stream = host.new_stream
    negotiate = host.multiselect.negotiate

    async def allows_stream(peer: ID, protocol: str) -> bool:
        node = node_of(peer)
        return node is not None and await gate.allows_stream(node, protocol)

    async def add_reported_connection(muxed_conn: IMuxedConn, direction: str = "unknown") -> SwarmConn:
        connection = await add_connection(muxed_conn, direction)
        if (node := node_of(muxed_conn.peer_id)) is not None:
            gate.on_connection(node, is_outbound=direction != "inbound")
        return connection

    async def new_gated_stream(peer_id: ID, protocol_ids: Sequence[TProtocol]) -> Any:
        for protocol in protocol_ids:
            if not await allows_stream(peer_id, protocol):
                raise SwarmException("the peer is not a member of this network")
        return await new_stream(peer_id, protocol_ids)

    async def negotiate_gated_handler(*arguments: Any) -> tuple[Any, Any]:
        protocol, handler = await negotiate(*arguments)

        async def handle_stream(stream: INetStream) -> None:
            if await allows_stream(stream.muxed_conn.peer_id, protocol) and not stream.muxed_conn.is_closed:
                await handler(stream)
            else:
                await stream.reset()

        return protocol, None if handler is None else handle_stream

    network.add_conn = add_reported_connection  # type: ignore[method-assign]
    host.new_stream = new_gated_stream
    host.multiselect.negotiate = negotiate_gated_handler


async def close_links(network: Swarm, node: NodeId) -> None:
    """Close every connection with `node`, and then its socket, in case the peer has stalled the orderly end."""

    async def close_link(link: Any) -> None:
        for layer in (link, link.muxed_conn.secured_conn):
            # The library has many exception types for a connection that is already closed.
            with trio.move_on_after(SHUTDOWN_TIMEOUT_S), suppress(Exception):
                await layer.close()

    async with trio.open_nursery() as nursery:
        for link in links(network, node):
            nursery.start_soon(close_link, link)
