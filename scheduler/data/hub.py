"""Fetches an order's model hub files from the local store, an allowed hub or peers, in that order.

A file is accepted only if its SHA-256 matches the order. A peer's chunk hashes cannot be verified until the file is
complete, so peers are tried one at a time.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, aclosing
from dataclasses import dataclass, field
from functools import partial
from weakref import WeakValueDictionary

import structlog
import trio

from ...protocol.errors import LocalError
from ...protocol.hub import HubFile, access_key
from ...protocol.limits.data import FETCHED_KEPT_S, FROZEN_KEPT_S, HUB_TIMEOUT_S, HUB_WAIT_MAX_S, READS_MAX
from ...protocol.limits.trade import DATA_MIN_BYTES_PER_S
from ...protocol.order import AnyOrder
from ...protocol.ports.hub import HubBusy, HubFailed, WeightHub
from ...protocol.ports.machine import Blob, Clock, Store
from .source import BlobDownload, NotFetched

Peer = Callable[[BlobDownload], Awaitable[None]]  # fetches a whole blob from one peer; raises NotFetched
_log = structlog.get_logger()


@dataclass(slots=True)
class HubFetcher:
    """Downloads hub files into the store. Jobs that need the same file at the same time share one download."""

    hubs: Sequence[WeightHub] = ()
    _locks: WeakValueDictionary[str, trio.Lock] = field(default_factory=WeakValueDictionary)

    async def lend(self, file: HubFile, store: Store, clock: Clock, peers: Sequence[Peer]) -> Blob:
        """Return a reference to the stored file, downloading it if necessary and caching it for later jobs.

        Raises HubFailed, or LocalError(field='disk').
        """
        lock = self._locks.setdefault(file.cid, trio.Lock())
        async with lock:
            for _ in range(READS_MAX):
                # A small blob's CID is its SHA-256, so an order could otherwise pass it off as a hub file.
                if not store.is_hub_file(file.cid) or store.size(store.resolve(file.cid)) is None:
                    await self._fetch(file, store, peers)
                cid = store.resolve(file.cid)
                now_ms = clock.unix_ms()
                if (size := store.size(cid)) != file.size:
                    raise HubFailed(f"{file} has {size} bytes, but the order declares {file.size}")
                store.keep(cid, now_ms + round(1_000 * FETCHED_KEPT_S))
                store.spare(cid, now_ms + round(1_000 * FROZEN_KEPT_S))
                if (blob := await store.lend(cid)) is not None:
                    return blob
        raise LocalError(f"{file} is repeatedly corrupted on disk", field="disk", fix="check the disk")

    async def _fetch(self, file: HubFile, store: Store, peers: Sequence[Peer]) -> None:
        """Try each source in turn. Wait for a busy hub only after all other sources have failed."""
        problems = []
        sources = [partial(_from_hub, hub, wait=False) for hub in self.hubs]
        sources += [partial(_from_peer, peer) for peer in peers]
        while sources:
            fetch = sources.pop(0)
            try:
                return await fetch(file, store)
            except HubBusy:
                sources.append(partial(fetch, wait=True))
            except (HubFailed, NotFetched) as error:
                _log.warning("hub_file_not_fetched", file=str(file), cause=str(error))
                problems.append(str(error))
        raise HubFailed(f"{'; '.join(problems) or 'this node uses no hub'} ({file})")


async def stored_access_key(order: AnyOrder, store: Store) -> bytes:
    """Compute an order's `access_key` from its gated files in the store. Raise HubFailed if one is corrupted."""
    samples = []
    for file in order.gated_files:
        for start, count in file.samples(order.secret):
            if (sample := await store.read(store.resolve(file.cid), start, count)) is None:
                raise HubFailed(f"{file} is corrupted on disk")
            samples.append(sample)
    return access_key(samples)


async def _from_hub(hub: WeightHub, file: HubFile, store: Store, *, wait: bool) -> None:
    with trio.move_on_after(HUB_TIMEOUT_S + HUB_WAIT_MAX_S + file.size / DATA_MIN_BYTES_PER_S):
        async with aclosing(hub.download(file, wait=wait)) as pieces:
            if not await store.put_verified(pieces, file.size, file.sha256, file.cid):
                raise HubFailed("the file from the hub does not match its hash")
        return
    raise HubFailed(f"the download from the hub is slower than {DATA_MIN_BYTES_PER_S} bytes/s")


async def _from_peer(peer: Peer, file: HubFile, store: Store) -> None:
    async with AsyncExitStack() as stack:
        arrival = BlobDownload(store, stack, file.cid, file.size, until_ms=0, unverified=True)
        await peer(arrival)
        if not await store.verify(arrival.stored, file.sha256, file.cid):
            raise HubFailed("the file from a peer does not match its hash")
