"""Transports in one process, some of which seem unreachable.

Those listen on a loopback address that differs from their source address, so dial-backs to the observed address
fail.
"""

from __future__ import annotations

import warnings
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.units import NodeId
from support.harness.patience import until

with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    from cyxnode.p2p.host.links import is_relayed, links
    from cyxnode.p2p.transport import Libp2pTransport

ECHO = "/cyx/1/echo"
HIDDEN = ("127.0.0.2", "127.0.0.3", "127.0.0.4")


def key(number: int) -> KeyPair:
    return KeyPair(number.to_bytes(32, "big"))


async def echo(_peer: NodeId, payload: bytes) -> bytes:
    return payload


def kinds(one: Libp2pTransport, other: Libp2pTransport) -> list[str]:
    """Return "direct" or "relayed" for each connection that `one` has to `other`."""
    return sorted("relayed" if is_relayed(link) else "direct" for link in links(one._network, other.node_id))


def through(transport: Libp2pTransport) -> list[str]:
    """Return the transport's relay addresses."""
    return [one for one in transport.addresses() if "/p2p-circuit/" in one]


@asynccontextmanager
async def reach_world(
    *, relays: int = 2, public: int = 0, hidden: int = 0, joined: bool = True, **options: Any
) -> AsyncIterator[tuple[list[Libp2pTransport], list[Libp2pTransport], list[Libp2pTransport]]]:
    """Yield relays, reachable nodes and unreachable nodes. With `joined`, the nodes are connected to the relays."""
    relay_nodes = [Libp2pTransport(key(1 + n), relay=True, **options) for n in range(relays)]
    public_nodes = [Libp2pTransport(key(11 + n), **options) for n in range(public)]
    hidden_nodes = [Libp2pTransport(key(21 + n), host=HIDDEN[n], **options) for n in range(hidden)]
    async with AsyncExitStack() as stack:
        for transport in (*relay_nodes, *public_nodes, *hidden_nodes):
            await stack.enter_async_context(transport.run())
            transport.serve(ECHO, echo)
        for transport in (*public_nodes, *hidden_nodes) if joined else ():
            for relay in relay_nodes:
                await transport.connect(relay.addresses()[0])
        if joined:
            for transport in hidden_nodes:
                await until(lambda transport=transport: len(transport.reach_report.relays) == relays)
        yield relay_nodes, public_nodes, hidden_nodes
