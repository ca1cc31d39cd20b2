"""The adapters of one key, and the construction of the services that every role needs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

import trio

from ...protocol.envelope.envelope import Opener, open_any
from ...protocol.envelope.gossip import BundleOpener, open_bundle
from ...protocol.envelope.identity import KeyPair
from ...protocol.limits.presence import CELL_LINGER_S
from ...protocol.ports.hub import WeightHub
from ...protocol.ports.ledger import Faucet, Ledger
from ...protocol.ports.machine import Clock, Journal, Randomness, Store
from ...protocol.ports.members import PUBLIC, Members
from ...protocol.ports.programs import Programs, SingleProgram
from ...protocol.ports.transport import Transport
from ...protocol.units import NodeId
from ..data.hub import HubFetcher
from ..data.service import DataService
from ..wire.party import Party
from ..wire.wire import Wire
from .records import ContractStore
from .retention import start_pruning
from .watcher import EventCallback, log_event, open_watcher


@dataclass(frozen=True, slots=True)
class Ports:
    """A key with its adapters for the network, the chain, storage, time and randomness."""

    key: KeyPair
    transport: Transport
    ledger: Ledger
    store: Store
    journal: Journal
    clock: Clock
    randomness: Randomness
    opener: Opener = open_any  # Verifies envelopes. Simulated nodes share a cache here.
    hubs: tuple[WeightHub, ...] = ()  # The allowed sources of frozen weights, in order of preference.
    programs: Programs = field(default_factory=SingleProgram)
    bundle_opener: BundleOpener = field(default=open_bundle, kw_only=True)  # As `opener`, for gossip messages.
    faucet: Faucet | None = field(default=None, kw_only=True)  # Only on a network with test money.
    members: Members = field(default=PUBLIC, kw_only=True)
    is_replaced: Callable[[], bool] = field(default=lambda: False, kw_only=True)  # see `NetworkPolicy`

    async def open_contracts(self, nursery: trio.Nursery, on_event: EventCallback = log_event) -> ContractStore:
        """Connect to the chain, and return a contract store with its chain watcher and data service."""
        await self.ledger.resume(self.journal)
        genesis = (await self.ledger.config()).genesis
        has_faucet = self.faucet is not None
        wire = Wire(
            self.transport, self.key, genesis, self.clock, self.opener, members=self.members, has_faucet=has_faucet
        )
        wire.bundle_opener = self.bundle_opener
        wire.is_replaced = self.is_replaced
        wire.read_chain_time = self.ledger.unix_ms
        party = Party(wire, self.ledger, self.journal, self.randomness, nursery, programs=self.programs)
        chain = await open_watcher(party, on_event)
        data = DataService(wire, self.store, HubFetcher(self.hubs))
        records = ContractStore(chain, self.journal, data, start_pruning)
        if wire.policy.is_group:
            records.is_same_party = records.may_preview = wire.policy.is_same_party
        return records


async def registered_nodes(ledger: Ledger, pool: bytes) -> tuple[frozenset[NodeId], int]:
    """Return the nodes in a pool's juror registry, and how many have been there for at least CELL_LINGER_S."""
    registry = await ledger.roll(pool)
    slot = await ledger.slot()
    active_entries = [entry for entry in registry.places if entry.until >= slot]
    cutoff_slot = slot - round(1_000 * CELL_LINGER_S / ledger.slot_ms)
    return frozenset(entry.key for entry in active_entries), sum(entry.since <= cutoff_slot for entry in active_entries)
