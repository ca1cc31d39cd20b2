"""Opens the real adapters behind a provider's ports: libp2p, the chain's RPC, the blob store and the journal."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path

from ..client.compose import Endpoints, check_peers, libp2p_transport, open_ledger, store_quota
from ..client.network.admission import gate_of
from ..client.programs import ProgramFiles
from ..client.world import SystemClock, SystemRandomness
from ..ledger.client.replacement import is_replaced
from ..ledger.client.same_chain import on_one_chain
from ..ledger.identity_journal import open_node_journal
from ..ledger.journal import JournalInUse
from ..p2p.store.store import file_store
from ..protocol.envelope.identity import KeyPair
from ..scheduler.node import Ports


@asynccontextmanager
async def open_ports(key: KeyPair, folder: Path, endpoints: Endpoints, *, faucet: bool) -> AsyncIterator[Ports]:
    """Lock an identity and open its adapters.

    Raises JournalInUse if another process is using the identity. With `faucet`, missing SOL and CYX are requested from
    the network's faucet.
    """
    lock = ProgramFiles(folder).host_lock
    if not lock.acquire():
        raise JournalInUse(folder / "journal")
    try:
        with closing(open_node_journal(folder / "journal")) as journal:
            check_peers(folder, endpoints, journal)
            async with open_ledger(key, endpoints, faucet=faucet) as (ledger, refill):
                clock = SystemClock()
                store = file_store(folder / "data", endpoints.store_bytes or store_quota(folder), clock)
                gate = gate_of(folder.parent, key.node_id, endpoints.program)
                async with (
                    on_one_chain(ledger),
                    libp2p_transport(key, endpoints, journal, endpoints.port, gate).run() as transport,
                ):
                    yield Ports(
                        key,
                        transport,
                        ledger,
                        store,
                        journal,
                        clock,
                        SystemRandomness(),
                        hubs=endpoints.hubs,
                        faucet=refill,
                        members=transport.members,
                        is_replaced=partial(is_replaced, endpoints.rpc),
                    )
    finally:
        lock.release()
