"""The adapters of one key, and what every role builds from them first."""

from __future__ import annotations

from dataclasses import dataclass, field

import trio

from ...protocol.envelope.envelope import Opener, open_any
from ...protocol.envelope.identity import KeyPair
from ...protocol.limits.presence import CELL_LINGER_S
from ...protocol.ports.hub import WeightHub
from ...protocol.ports.ledger import Faucet, Ledger
from ...protocol.ports.machine import Clock, Journal, Randomness, Store
from ...protocol.ports.programs import Programs, SingleProgram
from ...protocol.ports.transport import Transport
from ...protocol.units import NodeId
from ..data.hub import HubFetcher
from ..data.service import DataService
from ..wire.party import Party
from ..wire.wire import Wire
from .records import ContractStore
from .watcher import Tell, log_event, open_watcher


@dataclass(frozen=True, slots=True)
class Ports:
    """The world as one key sees it."""

    key: KeyPair
    transport: Transport
    ledger: Ledger
    store: Store
    journal: Journal
    clock: Clock
    randomness: Randomness
    opener: Opener = open_any  # opens envelopes; simulated nodes share the work
    hubs: tuple[WeightHub, ...] = ()  # from which frozen weights may be downloaded, in this order
    programs: Programs = field(default_factory=SingleProgram)
    faucet: Faucet | None = field(default=None, kw_only=True)  # on a network with test money

    async def open_contracts(self, nursery: trio.Nursery, tell: Tell = log_event) -> ContractStore:
        """The contract store, with its chain watcher and data service, on the network whose chain this is."""
        await self.ledger.resume(self.journal)
        wire = Wire(self.transport, self.key, (await self.ledger.config()).genesis, self.clock, self.opener)
        party = Party(wire, self.ledger, self.journal, self.randomness, nursery, programs=self.programs)
        return ContractStore(await open_watcher(party, tell), DataService(wire, self.store, HubFetcher(self.hubs)))


async def registered_nodes(ledger: Ledger, pool: bytes) -> tuple[frozenset[NodeId], int]:
    """Which nodes are in a pool's juror registry, and how many of them for CELL_LINGER_S at least."""
    roll = await ledger.roll(pool)
    slot = await ledger.slot()
    present = [place for place in roll.places if place.until >= slot]
    settled = slot - round(1_000 * CELL_LINGER_S / ledger.slot_ms)
    return frozenset(place.key for place in present), sum(place.since <= settled for place in present)
