"""Fetches an order's model hub files from the local store, an allowed hub or peers, in that order.

A file is accepted only if its SHA-256 matches the order. Each source continues where the previous attempt ended. A
peer's chunk hashes cannot be verified until the file is complete, so peers are tried one at a time.

Only damaged chunks are fetched again, and the whole file must match the order's SHA-256. A queued job keeps retrying a
failing hub.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from collections.abc import Set as AbstractSet
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from weakref import WeakValueDictionary

import structlog
import trio

from ...protocol.envelope.cid import CHUNK_BYTES, LEAF_BYTES, chunks_in, leaf_of
from ...protocol.errors import LocalError, RemoteError
from ...protocol.hub import HubFile, access_key
from ...protocol.limits.data import (
    FROZEN_KEPT_S,
    RATE_WINDOW_S,
    READS_MAX,
)
from ...protocol.order import AnyOrder
from ...protocol.ports.hub import HubBusy, HubFailed, HubUnavailable, PartialFile, WeightHub
from ...protocol.ports.machine import Blob, Clock, Store
from .source import BlobDownload, NotFetched

Peer = Callable[[BlobDownload], Awaitable[None]]  # fetches a whole blob from one peer; raises NotFetched
on_received = ContextVar[Callable[[int], None]]("on_received", default=lambda count: None)
"""Called with the size of each piece of a hub file that this task downloads, even if the file turns out wrong."""
_log = structlog.get_logger()


@dataclass
class _Transfer:
    """The lock and the rate of one file's download, which exist while some task needs the file."""

    lock: trio.Lock = field(default_factory=trio.Lock)
    _received_bytes: int = 0
    _samples: deque[tuple[float, int]] = field(default_factory=deque)  # Times, and the bytes received until then.

    def record(self, count: int) -> None:
        now_s = trio.current_time()
        on_received.get()(count)
        self._received_bytes += count
        while self._samples and self._samples[0][0] < now_s - RATE_WINDOW_S:
            self._samples.popleft()
        self._samples.append((now_s, self._received_bytes))

    @property
    def bytes_per_s(self) -> int:
        now_s = trio.current_time()
        for time_s, received_bytes in self._samples:
            if now_s - RATE_WINDOW_S <= time_s < now_s:
                return round((self._received_bytes - received_bytes) / (now_s - time_s))
        return 0


@dataclass(slots=True)
class HubFetcher:
    """Downloads hub files into the store. Jobs that need the same file at the same time share one download."""

    hubs: Sequence[WeightHub] = ()
    _transfers: WeakValueDictionary[str, _Transfer] = field(default_factory=WeakValueDictionary)

    def is_complete(self, file: HubFile, store: Store) -> bool:
        # A small blob's CID is its SHA-256, so an order could otherwise pass it off as a hub file.
        return store.is_hub_file(file.cid) and store.size(store.resolve(file.cid)) is not None

    def stored_bytes(self, file: HubFile, store: Store) -> int:
        return store.hub_files.stored_bytes(file)

    def rate_of(self, file: HubFile) -> int:
        """Return the recent rate of a file's download, or 0 if none is running."""
        transfer = self._transfers.get(file.cid)
        return transfer.bytes_per_s if transfer is not None and transfer.lock.locked() else 0

    async def lend(self, file: HubFile, store: Store, clock: Clock, peers: Sequence[Peer]) -> Blob:
        """Return a reference to the stored file, after a `fetch` if necessary, and cache it for later jobs."""
        for _ in range(READS_MAX):
            await self.fetch(file, store, peers)
            cid = store.resolve(file.cid)
            now_ms = clock.unix_ms()
            store.keep(cid, now_ms)  # This only marks it as recently used. A reservation is what protects it.
            store.spare(cid, now_ms + round(1_000 * FROZEN_KEPT_S))
            if (blob := await store.lend(cid)) is not None:
                return blob
        raise _repeatedly_corrupted(file)

    async def fetch(self, file: HubFile, store: Store, peers: Sequence[Peer]) -> None:
        """Download what is missing of a file, for as long as bytes arrive.

        Raises HubUnavailable if a source may deliver it later, HubFailed if none will, or LocalError(field='disk').
        """
        transfer = self._transfers.setdefault(file.cid, _Transfer())
        async with transfer.lock:
            if not self.is_complete(file, store):
                await self._try_sources(file, store, peers, transfer)
        if (size := store.size(store.resolve(file.cid))) != file.size:
            raise HubFailed(f"{file} has {size} bytes, but the order declares {file.size}")

    async def _try_sources(self, file: HubFile, store: Store, peers: Sequence[Peer], transfer: _Transfer) -> None:
        """Try each source in turn. Wait for a busy hub only after all other sources have failed."""
        problems = []
        failure = HubFailed
        sources = [("the hub", partial(_from_hub, hub, file, transfer, wait=False)) for hub in self.hubs]
        sources += [("a peer", partial(_from_peer, peer, file, transfer)) for peer in peers]
        while sources:
            source_name, download = sources.pop(0)
            try:
                return await _complete(file, store, source_name, download)
            except HubBusy:
                sources.append((source_name, partial(download, wait=True)))
            except (HubFailed, NotFetched) as error:
                _log.warning("hub_file_not_fetched", file=str(file), cause=str(error))
                problems.append(str(error))
                if isinstance(error, HubUnavailable) or (isinstance(error, NotFetched) and error.is_temporary):
                    failure = HubUnavailable
        raise failure(f"{'; '.join(problems) or 'this node uses no hub'} ({file})")


async def stored_access_key(order: AnyOrder, store: Store) -> bytes:
    """Compute an order's `access_key` from its gated files in the store. Raise HubFailed if one is corrupted."""
    samples = []
    for file in order.gated_files:
        for start, count in file.samples(order.secret):
            if (sample := await store.read(store.resolve(file.cid), start, count)) is None:
                raise HubFailed(f"{file} is corrupted on disk")
            samples.append(sample)
    return access_key(samples)


async def _complete(
    file: HubFile, store: Store, source_name: str, download: Callable[[PartialFile], Awaitable[None]]
) -> None:
    """Complete a file from one source. A wrong hash counts against the source only if it sent every byte."""
    is_resumed = True
    while is_resumed:
        with store.hub_files.resume(file) as partial_file:
            is_resumed = len(partial_file.missing) < chunks_in(file.size)
            for _ in range(READS_MAX):
                if partial_file.missing:
                    await download(partial_file)
                await partial_file.check_chunks()
            if partial_file.missing:
                raise _repeatedly_corrupted(file)
            if await partial_file.finish():
                return
    raise HubFailed(f"the file from {source_name} does not match its hash")


def _repeatedly_corrupted(file: HubFile) -> LocalError:
    return LocalError(f"{file} is repeatedly corrupted on disk", field="disk", fix="check the disk")


def _chunk_bytes(file: HubFile, index: int) -> int:
    return min(CHUNK_BYTES, file.size - index * CHUNK_BYTES)


async def _from_hub(
    hub: WeightHub, file: HubFile, transfer: _Transfer, partial_file: PartialFile, *, wait: bool
) -> None:
    """Download each run of missing chunks with one request."""
    while partial_file.missing:
        index = min(partial_file.missing)
        buffer = bytearray()
        async with aclosing(hub.download(file, start=index * CHUNK_BYTES, wait=wait)) as pieces:
            async for piece in pieces:
                transfer.record(len(piece))
                buffer += piece
                while index in partial_file.missing and len(buffer) >= (count := _chunk_bytes(file, index)):
                    partial_file.write(index, bytes(buffer[:count]))
                    del buffer[:count]
                    index += 1
                if index < chunks_in(file.size) and index not in partial_file.missing:
                    break


async def _from_peer(peer: Peer, file: HubFile, transfer: _Transfer, partial_file: PartialFile) -> None:
    async with AsyncExitStack() as stack:
        await peer(BlobDownload(_PeerChunks(file, transfer, partial_file), stack, file.cid, file.size, until_ms=0))


@dataclass(slots=True)
class _PeerChunks:
    """A `ChunkSink` that writes a peer's chunks into a partial hub file, if they match the peer's own chunk hashes."""

    file: HubFile
    transfer: _Transfer
    partial_file: PartialFile
    _leaves: bytes = b""

    def leaves(self, cid: str) -> None:
        return None

    @asynccontextmanager
    async def bring(
        self, cid: str, size: int, leaves: bytes, *, until_ms: int, chunks: int | None = None
    ) -> AsyncIterator[AbstractSet[int]]:
        if size != self.file.size:
            raise RemoteError(f"it offers {size} bytes instead of {self.file.size}")
        self._leaves = leaves
        yield self.partial_file.missing

    def write(self, cid: str, index: int, chunk: bytes) -> bool:
        leaf = self._leaves[index * LEAF_BYTES : (index + 1) * LEAF_BYTES]
        if len(chunk) != _chunk_bytes(self.file, index) or leaf_of(chunk) != leaf:
            return False
        self.partial_file.write(index, chunk)
        self.transfer.record(len(chunk))
        return True
