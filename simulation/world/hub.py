"""A simulated model hub. Its files are empty, but a node's first download of each takes a realistic time."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass, field

import trio

from ...protocol.hub import HubFile
from ...protocol.ports.hub import HubFailed, WeightHub
from ...protocol.ports.machine import Blob, Clock, Store
from ...scheduler.contract.records import ContractStore
from ...scheduler.contract.watcher import EventCallback, log_event
from ...scheduler.data.hub import HubFetcher, Peer
from ...scheduler.node import Ports


class _AllowedHub:
    """A placeholder in a node's list of hubs, which makes the node bid for jobs that need a hub."""

    has_token = False

    def download(self, file: HubFile, *, wait: bool = True) -> AsyncGenerator[bytes, None]:
        raise HubFailed(f"{file} is simulated, and has no bytes")


@dataclass(slots=True)
class SimulatedHub(HubFetcher):
    """One node's hub cache, which survives restarts. Files are empty, since simulated machines never read them."""

    hubs: Sequence[WeightHub] = (_AllowedHub(),)
    bytes_per_s: int = 1
    _cached: set[str] = field(default_factory=set)

    async def lend(self, file: HubFile, store: Store, clock: Clock, peers: Sequence[Peer]) -> Blob:
        await trio.sleep(0 if file.cid in self._cached else file.size / self.bytes_per_s)
        self._cached.add(file.cid)
        return b""


@dataclass(frozen=True, slots=True, kw_only=True)
class SimulatedPorts(Ports):
    """Ports whose hub files come from a SimulatedHub."""

    hub: SimulatedHub

    async def open_contracts(self, nursery: trio.Nursery, on_event: EventCallback = log_event) -> ContractStore:
        records = await Ports.open_contracts(self, nursery, on_event)
        records.data.hub = self.hub
        return records
