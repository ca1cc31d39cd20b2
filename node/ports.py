"""The real ports of a provider: libp2p, the chain's RPC, the blob store and the journal."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path

from ..client.compose import Endpoints, check_peers, libp2p_transport, open_ledger, store_quota
from ..client.programs import ProgramFiles
from ..client.world import SystemClock, SystemRandomness
from ..ledger.client.same_chain import on_one_chain
from ..ledger.identity_journal import open_node_journal
from ..ledger.journal import JournalInUse
from ..p2p.store.store import file_store
from ..protocol.envelope.identity import KeyPair
from ..scheduler.node import Ports


@asynccontextmanager
async def open_ports(key: KeyPair, folder: Path, place: Endpoints, *, faucet: bool) -> AsyncIterator[Ports]:
    """All real ports of an identity that no other process uses. `faucet` asks the local chain for SOL and CYX where
    they are short."""
    lock = ProgramFiles(folder).host_lock
    if not lock.acquire():
        raise JournalInUse(folder / "journal")
    try:
        with closing(open_node_journal(folder / "journal")) as journal:
            check_peers(folder, place, journal)
            async with open_ledger(key, place, faucet=faucet) as (ledger, refill):
                store = file_store(folder / "data", place.store_bytes or store_quota(folder), clock := SystemClock())
                async with on_one_chain(ledger), libp2p_transport(key, place, journal, place.port).run() as transport:
                    yield Ports(
                        key,
                        transport,
                        ledger,
                        store,
                        journal,
                        clock,
                        SystemRandomness(),
                        hubs=place.hubs,
                        faucet=refill,
                    )
    finally:
        lock.release()
