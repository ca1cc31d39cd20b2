"""A simulated model hub. Its files are empty, but a node's first download of each takes a realistic time."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncGenerator, Callable, Sequence
from dataclasses import dataclass, field

import trio

from ...executor.inprocess.device import Disk
from ...protocol.hub import HubFile
from ...protocol.ports.hub import HubFailed, HubUnavailable, WeightHub
from ...protocol.ports.machine import Blob, Clock, Store
from ...scheduler.contract.records import ContractStore
from ...scheduler.contract.watcher import EventCallback, log_event
from ...scheduler.data.hub import HubFetcher, Peer
from ...scheduler.node import Ports

STEP_S = 60.0  # A download notices an outage, or a change of its share of the line, within this time.


class _AllowedHub:
    """A placeholder in a node's list of hubs, which makes the node bid for jobs that need a hub."""

    has_token = False

    def download(self, file: HubFile, *, start: int = 0, wait: bool = True) -> AsyncGenerator[bytes, None]:
        raise HubFailed(f"{file} is simulated, and has no bytes")


@dataclass(slots=True)
class SimulatedHub(HubFetcher):
    """One node's hub cache, which survives restarts. Files are empty, since simulated machines never read them.

    Concurrent downloads share `bytes_per_s`. A file takes space in the store through its reservation, and is evicted
    when it has none and no longer fits.
    """

    hubs: Sequence[WeightHub] = (_AllowedHub(),)
    bytes_per_s: int = 1
    is_down: bool = False
    disk: Disk = field(default_factory=Disk)
    downloaded_bytes: int = 0
    pinned_files: Callable[[], Sequence[HubFile]] = tuple
    is_line_taken: Callable[[], bool] = lambda: False  # Whether a transfer from a peer fills the downlink.
    completed_at_s: dict[str, float] = field(default_factory=dict)  # When each file was first complete.
    _stored: Counter[str] = field(default_factory=Counter)  # Bytes by file, the least recently used first.
    _locks: dict[str, trio.Lock] = field(default_factory=dict)

    def is_complete(self, file: HubFile, store: Store | None = None) -> bool:
        return self._stored[file.cid] >= file.size

    def stored_bytes(self, file: HubFile, store: Store | None = None) -> int:
        return self._stored[file.cid]

    def rate_of(self, file: HubFile) -> int:
        active_files = [cid for cid, lock in self._locks.items() if lock.locked()]
        return max(1, self.bytes_per_s // len(active_files)) if file.cid in active_files else 0

    async def lend(self, file: HubFile, store: Store, clock: Clock, peers: Sequence[Peer]) -> Blob:
        await self.fetch(file, store, peers)
        return b""

    async def fetch(self, file: HubFile, store: Store, peers: Sequence[Peer]) -> None:
        async with self._locks.setdefault(file.cid, trio.Lock()):
            self._stored[file.cid] = self._stored.pop(file.cid, 0)
            while not self.is_complete(file):
                if self.is_down:
                    raise HubUnavailable(f"the hub does not respond ({file})")
                if self.is_line_taken():
                    await trio.sleep(STEP_S)
                    continue
                self.disk.check_room()
                self._evict_for(file, store)
                bytes_per_s = self.rate_of(file)
                count = min(file.size - self._stored[file.cid], round(STEP_S * bytes_per_s))
                began_s = trio.current_time()
                try:
                    await trio.sleep(count / bytes_per_s)
                finally:
                    count = min(count, round((trio.current_time() - began_s) * bytes_per_s))
                    self._stored[file.cid] += count
                    self.downloaded_bytes += count
            self.completed_at_s.setdefault(file.cid, trio.current_time())

    def _evict_for(self, file: HubFile, store: Store) -> None:
        needed_cids = {file.cid, *(pinned_file.cid for pinned_file in self.pinned_files())}
        cached_cids = [cid for cid in self._stored if cid not in needed_cids]
        while cached_cids and sum(self._stored[cid] for cid in cached_cids) > store.room():
            del self._stored[cached_cids.pop(0)]


@dataclass(frozen=True, slots=True, kw_only=True)
class SimulatedPorts(Ports):
    """Ports whose hub files come from a SimulatedHub."""

    hub: SimulatedHub

    async def open_contracts(self, nursery: trio.Nursery, on_event: EventCallback = log_event) -> ContractStore:
        records = await Ports.open_contracts(self, nursery, on_event)
        records.data.hub = self.hub
        self.hub.pinned_files = records.data.weights.pinned_files
        self.store.hub_files.pin(())  # A simulated store outlives its process, but its pins must not.
        return records
