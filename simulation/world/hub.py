"""A model hub without its files: a node's first download of one takes the time that its line needs."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from dataclasses import dataclass, field

import trio

from ...protocol.hub import HubFile
from ...protocol.ports.hub import HubFailed, WeightHub
from ...protocol.ports.machine import Blob, Clock, Store
from ...scheduler.contract.records import ContractStore
from ...scheduler.contract.watcher import Tell, log_event
from ...scheduler.data.hub import HubFetcher, Peer
from ...scheduler.node import Ports


class _AllowedHub:
    """Stands in a node's list of hubs, so that the node bids for jobs that need one."""

    has_token = False

    def download(self, file: HubFile, *, wait: bool = True) -> AsyncGenerator[bytes, None]:
        raise HubFailed(f"{file} is simulated, and has no bytes")


@dataclass(slots=True)
class SimulatedHub(HubFetcher):
    """One for each node, over all its lives. Simulated machines never read the files, so they are empty."""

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

    async def open_contracts(self, nursery: trio.Nursery, tell: Tell = log_event) -> ContractStore:
        records = await Ports.open_contracts(self, nursery, tell)
        records.data.hub = self.hub
        return records
