"""A bootstrap node: a well-known address through which newcomers find other peers.

It follows presence messages and answers peer exchange requests. Its transport performs dial-backs, and relays to nodes
that cannot be dialled. It has no power over the market: it sells nothing, and the records that it passes on are signed
by their authors. Without bootstrap nodes, peers that already know each other keep working.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import structlog

from ..protocol.envelope.identity import KeyPair
from ..protocol.ports.machine import Clock, Randomness
from ..protocol.ports.members import PUBLIC, Members
from ..protocol.ports.transport import Transport
from ..protocol.units import base58
from ..scheduler.node import open_presence
from ..scheduler.peers.service import PresenceService
from ..scheduler.wire.wire import Wire

log = structlog.get_logger()


@asynccontextmanager
async def open_bootstrap(
    key: KeyPair,
    transport: Transport,
    genesis: bytes,
    clock: Clock,
    randomness: Randomness,
    peers: tuple[str, ...] = (),
    members: Members = PUBLIC,
) -> AsyncIterator[PresenceService]:
    """Serve newcomers while the context is open; `peers` are other bootstrap nodes."""
    async with open_presence(Wire(transport, key, genesis, clock, members=members), randomness, peers) as presence:
        log.info("bootstrap ready", node=base58(key.node_id), addresses=transport.addresses())
        yield presence
