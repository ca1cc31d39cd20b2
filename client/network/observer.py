"""Joins a network with a temporary key, which needs no identity, no funds and no chain."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from ...protocol.envelope.identity import KeyPair
from ...scheduler.peers.service import PresenceService
from ...scheduler.wire.wire import Wire
from ..world import SystemClock, SystemRandomness
from .admission import gate_of


@asynccontextmanager
async def open_observer(home: Path, genesis: bytes, program: bytes) -> AsyncIterator[PresenceService]:
    """Yield an empty view of the network, which `survey_peers` fills. Raises NotAMember if the home is refused."""
    from ...p2p.transport import Libp2pTransport

    key = KeyPair.generate()
    gate = gate_of(home, key.node_id, program, temporary=True)
    async with Libp2pTransport(key, gate=gate).run() as transport:
        wire = Wire(transport, key, genesis, SystemClock(), members=transport.members)
        yield PresenceService(wire, SystemRandomness(), (), None)
