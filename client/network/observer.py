"""Joins a network with a temporary key, which needs no identity, no funds and no chain."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import trio

from ...ledger.client.replacement import is_replaced
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError
from ...protocol.units import parse_id
from ...scheduler.peers.service import PresenceService
from ...scheduler.wire.wire import Wire
from ..limits import SURVEY_TIMEOUT_S
from ..world import SystemClock, SystemRandomness
from .admission import gate_of
from .invite import Invite
from .membership import current_view, invite_for, stored_providers
from .peer_file import store_providers


@asynccontextmanager
async def open_observer(
    home: Path, genesis: bytes, program: bytes, bootstrap: tuple[str, ...] = ()
) -> AsyncIterator[PresenceService]:
    """Yield an empty view of the network, which `survey_peers` fills. Raises NotAMember if the home is refused."""
    from ...p2p.transport import Libp2pTransport

    key = KeyPair.generate()
    gate = gate_of(home, key.node_id, program, temporary=True)
    async with Libp2pTransport(key, gate=gate).run() as transport:
        wire = Wire(transport, key, genesis, SystemClock(), members=transport.members)
        if (invite := invite_for(home, program)) is not None:
            wire.is_replaced = partial(is_replaced, current_view(home, invite).rpc)
        presence = PresenceService(wire, SystemRandomness(), bootstrap, None)
        async with sharing_peers(home, program, presence):
            yield presence


@asynccontextmanager
async def sharing_peers(home: Path, program: bytes, presence: PresenceService) -> AsyncIterator[None]:
    """Let an observer dial the providers that its home has met, and at the end store those that it has seen."""
    invite = invite_for(home, program)
    presence.connections.suggest(stored_providers(home, program))
    yield
    if invite is not None and invite == invite_for(home, program):
        store_providers(home, invite, presence)


async def meet_providers(home: Path, invite: Invite) -> None:
    """Ask the bootstrap nodes for providers and store them, so that the home can later do without those nodes."""

    async def ask(address: str) -> None:
        with suppress(CyxError):
            await presence.exchange.ask(await presence.wire.transport.connect(address))
        if presence.alive():
            nursery.cancel_scope.cancel()

    genesis = parse_id(invite.genesis, field="genesis")
    program = parse_id(invite.program, field="program")
    with suppress(CyxError):
        async with open_observer(home, genesis, program) as presence, trio.open_nursery() as nursery:
            nursery.cancel_scope.deadline = trio.current_time() + SURVEY_TIMEOUT_S
            for address in current_view(home, invite).bootstrap:
                nursery.start_soon(ask, address)
