"""Reads and writes blobs by CID. `inventory.py` decides whether they fit, and how long they stay.

A blob and its metadata are one array (`stored_blob.py`), so no separate index has to survive a restart. The array is
named after the CID, with the suffix PART while chunks are missing. Each chunk is checked against its hash on every
read and write. Damage makes a blob partial again, so only the damaged chunk has to be fetched. A file from a model hub
also has a link: a small file that is named after the blob's SHA-256 and contains its CID.
A namespace (`namespace.py`) passes a longer key in place of each CID.
"""

from __future__ import annotations

import weakref
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Collection, Iterable, Iterator
from collections.abc import Set as AbstractSet
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

import structlog
import trio

from ...protocol.envelope.cid import CHUNK_BYTES, LEAF_BYTES, chunks_in, cid_of_leaves, is_cid, leaf_of
from ...protocol.errors import LocalError, RemoteError
from ...protocol.limits.data import PARTIAL_KEPT_S, PRELOAD_PIECE_CHUNKS, PRELOAD_REPEAT_S, PRELOAD_VALID_S
from ...protocol.ports.machine import Blob, BlobFile, Clock
from .backends import BlobStorage, FolderStorage, MemoryStorage
from .hub_files import HubFileStore
from .intake import Source, chunks_of, pieces_in, size_of
from .inventory import NEW, PART, BlobInventory, stored_name
from .namespace import BlobNamespace
from .stored_blob import TRAILER, StoredBlob, cid_in, leaves_match, length_of

_log = structlog.get_logger()
_PARTIAL_KEPT_MS = round(1_000 * PARTIAL_KEPT_S)


@dataclass(slots=True)
class _NewBlob:
    """A blob that is being written under a temporary name."""

    name: str
    size: int = 0
    leaves: bytearray = field(default_factory=bytearray)


class BlobStore:
    """Implements the `Store` interface on a `BlobStorage`, with a total size of at most `quota_bytes`."""

    def __init__(self, storage: BlobStorage, quota_bytes: int, clock: Clock) -> None:
        self._storage = storage
        self._clock = clock
        self._inventory = BlobInventory(storage, quota_bytes, clock)
        self._blobs = self._inventory.blobs
        self._numbers = count()
        self.hub_files = HubFileStore(storage, self._inventory, clock)

    def namespace(self, owner: bytes, inherited: Collection[str] = ()) -> BlobNamespace:
        return BlobNamespace(self, owner, inherited)

    def pause_expiry(self, *, paused: bool) -> None:
        self._inventory.is_expiry_paused = paused

    def room(self) -> int:
        return self._inventory.room()

    def unused_bytes(self) -> int:
        return self._inventory.free_bytes()

    def evict(self, count: int) -> int:
        return self._inventory.evict(count)

    def excess_bytes(self) -> int:
        return self._inventory.excess_bytes()

    def keep(self, cid: str, until_ms: int) -> None:
        self._inventory.keep(cid, until_ms)

    def pin(self, job: bytes, cids: Collection[str]) -> None:
        if cids:
            self._inventory.pins[job] = cids
        else:
            self._inventory.pins.pop(job, None)

    def spare(self, cid: str, until_ms: int) -> None:
        self._inventory.spare(cid, until_ms)

    def unspare(self, cid: str) -> None:
        self._inventory.unspare(cid)

    def expire(self, cid: str, at_ms: int) -> None:
        self._inventory.expire(cid, at_ms)

    async def sync(self, cid: str) -> None:
        await self._storage.sync(cid)

    def drop(self, cid: str) -> None:
        self._inventory.drop(cid)

    def size(self, cid: str) -> int | None:
        """Return the size of a complete blob, adopting it from another program's store if necessary."""
        if cid not in self._blobs and is_cid(cid) and (length := self._storage.adopt(cid)) is not None:
            self._inventory.find(cid, length)
        blob = self._blobs.get(cid)
        return blob.size if blob is not None and blob.is_complete else None

    def stored_bytes(self, cid: str) -> int:
        blob = self._blobs.get(cid)
        return blob.size - blob.missing_bytes if blob is not None and blob.is_scanned else 0

    async def put(self, source: Source, *, until_ms: int, key_of: Callable[[str], str] = str) -> str:
        """Write a blob under a temporary name, sync it, and rename it to the key of its CID. Return the CID."""
        with self._new_blob(size_of(source)) as new_blob:
            for chunk in chunks_of(source):
                await self._append(new_blob, chunk)
            return await self._finish(new_blob, until_ms, key_of)

    async def put_result(
        self, source: BlobFile | Iterable[bytes], *, until_ms: int, key_of: Callable[[str], str] = str
    ) -> str:
        """Store a blob without asking for room, and then evict what may go until the quota holds again."""
        new_blob = _NewBlob(f"{next(self._numbers)}{NEW}")
        try:
            is_linked = isinstance(source, BlobFile) and self._storage.link(source.path, new_blob.name)
            for chunk in chunks_of(pieces_in(source) if isinstance(source, BlobFile) else source):
                if not is_linked:
                    self._storage.write(new_blob.name, new_blob.size, chunk)
                new_blob.leaves += leaf_of(chunk)
                new_blob.size += len(chunk)
                await trio.lowlevel.checkpoint()
            cid = await self._finish(new_blob, until_ms, key_of)
        finally:
            self._storage.remove(new_blob.name)
        self._inventory.evict_overdraft(length_of(new_blob.size))
        return cid

    async def put_named(self, name: str, pieces: AsyncIterable[bytes], *, until_ms: int) -> str:
        with self._new_blob(0) as new_blob:
            buffer = bytearray()
            async for piece in pieces:
                buffer += piece
                while len(buffer) > CHUNK_BYTES:
                    await self._append(new_blob, bytes(buffer[:CHUNK_BYTES]))
                    del buffer[:CHUNK_BYTES]
            await self._append(new_blob, bytes(buffer))
            cid = await self._finish(new_blob, until_ms)
        self._inventory.link(name, cid)
        return cid

    @contextmanager
    def _new_blob(self, size: int) -> Iterator[_NewBlob]:
        self._inventory.make_room(length_of(size))
        new_blob = _NewBlob(f"{next(self._numbers)}{NEW}")
        try:
            yield new_blob
        finally:
            self._inventory.pending_bytes -= new_blob.size
            self._storage.remove(new_blob.name)

    async def _append(self, new_blob: _NewBlob, chunk: bytes) -> None:
        self._inventory.make_room(len(chunk), written_bytes=new_blob.size)
        self._storage.write(new_blob.name, new_blob.size, chunk)
        self._inventory.pending_bytes += len(chunk)
        new_blob.leaves += leaf_of(chunk)
        new_blob.size += len(chunk)
        await trio.lowlevel.checkpoint()

    async def _finish(self, new_blob: _NewBlob, until_ms: int, key_of: Callable[[str], str] = str) -> str:
        self._storage.write(
            new_blob.name, new_blob.size, bytes(new_blob.leaves) + TRAILER.pack(until_ms, 0, new_blob.size)
        )
        await self._storage.sync(new_blob.name)
        cid = cid_of_leaves(bytes(new_blob.leaves), new_blob.size)
        self._inventory.commit(new_blob.name, key_of(cid), new_blob.size, until_ms)
        return cid

    def resolve(self, name: str) -> str:
        return self._inventory.resolve(name)

    def is_hub_file(self, name: str) -> bool:
        return self._inventory.is_linked(name)

    async def read(self, cid: str, start: int = 0, count: int | None = None) -> bytes | None:
        """Read a range chunk by chunk, yielding to other tasks in between."""
        size = self.size(cid)
        if size is None:
            return None
        end = size if count is None else min(size, start + count)
        data = bytearray()
        for index in range(start // CHUNK_BYTES, -(-end // CHUNK_BYTES)):
            chunk = self.chunk(cid, index)
            if chunk is None:
                return None
            base = index * CHUNK_BYTES
            data += memoryview(chunk)[max(0, start - base) : end - base]
            await trio.lowlevel.checkpoint()
        return bytes(data)

    async def lend(self, cid: str) -> Blob | None:
        """Verify every chunk and then lend the blob, since a node is liable for results from damaged data.

        What `preload` has verified within PRELOAD_VALID_S is not read again. The last chunk always is, which reveals a
        file that has been deleted or truncated.
        """
        if (size := self.size(cid)) is None:
            return None
        blob = self._blobs[cid]
        for piece in _pieces_of(size):
            if not self._is_preloaded(blob, piece, PRELOAD_VALID_S):
                for index in piece:
                    if self.chunk(cid, index) is None:
                        return None
                    await trio.lowlevel.checkpoint()
        if blob.preloaded_at_ms and self.chunk(cid, chunks_in(size) - 1) is None:
            return None
        return self._storage.lend(cid, size)

    def _is_preloaded(self, blob: StoredBlob, piece: range, within_s: float) -> bool:
        preloaded_at_ms = blob.preloaded_at_ms.get(piece)
        return preloaded_at_ms is not None and 0 <= self._clock.unix_ms() - preloaded_at_ms < 1_000 * within_s

    async def preload(self, cid: str, take_ram: Callable[[int], bool]) -> None:
        """Read and verify a file piece by piece. A damaged one becomes partial, so that its job fetches the chunk."""
        if (size := self.size(cid)) is None or isinstance(self._storage, MemoryStorage):
            return
        blob = self._blobs[cid]
        for piece in _pieces_of(size):
            if not take_ram(sum(map(blob.chunk_bytes, piece))):
                return
            if self._is_preloaded(blob, piece, PRELOAD_REPEAT_S):
                continue
            damaged_index = await trio.to_thread.run_sync(self._first_damaged_chunk, cid, blob, piece)
            if damaged_index is not None:
                blob.preloaded_at_ms.clear()
                self.chunk(cid, damaged_index)  # Only the event loop may change the blob's state.
                return
            blob.preloaded_at_ms[piece] = self._clock.unix_ms()

    def _first_damaged_chunk(self, cid: str, blob: StoredBlob, piece: range) -> int | None:
        return next((index for index in piece if self._read_verified_chunk(cid, blob, index) is None), None)

    async def view(self, cid: str) -> bytes | memoryview | None:
        """Verify every chunk and then memory-map the blob."""
        contents = await self.lend(cid)
        return self._storage.view(cid, contents.size) if isinstance(contents, BlobFile) else contents

    async def spool(self, size: int, fill: Callable[[Callable[[bytes], None]], Awaitable[None]]) -> memoryview:
        """Map the output of `fill` from a temporary array, which counts towards the quota while the view exists."""
        self._inventory.make_room(size)
        name = f"{next(self._numbers)}{NEW}"
        written = 0

        def write(chunk: bytes) -> None:
            nonlocal written
            self._storage.write(name, written, chunk)
            written += len(chunk)

        self._inventory.pending_bytes += size
        try:
            await fill(write)
            view = self._storage.view(name, size)
        except BaseException:
            self._release(size)
            raise
        finally:
            self._storage.remove(name)
        weakref.finalize(view, self._release, size)
        return view

    def _release(self, size: int) -> None:
        self._inventory.pending_bytes -= size

    def lend_part(self, cid: str) -> BlobFile | None:
        """Lend a partial blob. Its file has the full length from the start, and is completed in place."""
        blob = self._blobs.get(cid)
        if blob is None or not blob.is_scanned:
            return None
        contents = self._storage.lend(stored_name(cid, blob), blob.size)
        return contents if isinstance(contents, BlobFile) else None

    def chunk(self, cid: str, index: int) -> bytes | None:
        """Read one chunk of a complete blob, and verify it against its hash."""
        blob = self._blobs.get(cid)
        if blob is None or not blob.is_complete or not 0 <= index < chunks_in(blob.size):
            return None
        chunk = self._read_verified_chunk(cid, blob, index)
        if chunk is None:
            _log.error("blob_damaged", cid=cid, chunk=index)
            self._demote(cid, blob)
        return chunk

    def _demote(self, cid: str, blob: StoredBlob) -> None:
        """Mark a damaged blob as partial, or forget it if its file has been deleted."""
        blob.is_scanned = blob.leaves_verified = False
        blob.preloaded_at_ms.clear()
        try:
            self._storage.rename(cid, cid + PART)
        except LocalError:
            del self._blobs[cid]

    def _read_verified_chunk(self, name: str, blob: StoredBlob, index: int) -> bytes | None:
        chunk = self._storage.read(name, index * CHUNK_BYTES, blob.chunk_bytes(index))
        leaf = self._storage.read(name, blob.size + index * LEAF_BYTES, LEAF_BYTES)
        return chunk if leaf_of(chunk) == leaf else None

    def leaves(self, cid: str) -> tuple[int, bytes] | None:
        """Return a blob's size and chunk hashes, or None if they are missing or no longer match the CID."""
        blob = self._blobs.get(cid)
        if blob is None:
            return None
        leaves = self._storage.read(stored_name(cid, blob), blob.size, LEAF_BYTES * chunks_in(blob.size))
        blob.leaves_verified = blob.leaves_verified or leaves_match(leaves, blob.size, cid)
        return (blob.size, leaves) if blob.leaves_verified else None

    @asynccontextmanager
    async def bring(
        self, cid: str, size: int, leaves: bytes, *, until_ms: int, chunks: int | None = None
    ) -> AsyncIterator[AbstractSet[int]]:
        """Reserve space for a download while the context is open. Afterwards only the written chunks count."""
        if not leaves_match(leaves, size, cid):
            raise RemoteError(f"the chunk hashes do not match {cid_in(cid)}")
        needed_bytes = size if chunks is None else min(size, chunks * CHUNK_BYTES)
        if cid not in self._blobs:
            self._inventory.make_room(length_of(size) - size + needed_bytes)
            self._storage.write(cid + PART, size, leaves + TRAILER.pack(until_ms, 0, size))
            self._blobs[cid] = StoredBlob(
                size, until_ms, 0, is_scanned=True, leaves_verified=True, missing=set(range(chunks_in(size)))
            )
        blob = self._blobs[cid]
        blob.active_downloads += 1
        blob.reserved_bytes += needed_bytes
        try:
            async with blob.scan_lock:
                if not blob.is_scanned:
                    self._storage.write(cid + PART, size, leaves)
                    blob.leaves_verified = True
                    await self._scan(cid, blob)
            if blob.missing:
                missing_bytes = min(blob.missing_bytes, needed_bytes)
                self._inventory.make_room(missing_bytes, reserved_bytes=missing_bytes)
            self.keep(cid, until_ms)
            if blob.missing and chunks is None:
                self.spare(cid, until_ms + _PARTIAL_KEPT_MS)
            yield blob.missing
        finally:
            blob.active_downloads -= 1
            blob.reserved_bytes -= needed_bytes

    async def _scan(self, cid: str, blob: StoredBlob) -> None:
        """Find the missing and damaged chunks of a partial blob."""
        missing = set()
        for index in range(chunks_in(blob.size)):
            if self._read_verified_chunk(cid + PART, blob, index) is None:
                missing.add(index)
            await trio.lowlevel.checkpoint()
        if not blob.is_scanned:  # otherwise `put` has completed the blob meanwhile
            blob.missing |= missing
            blob.is_scanned = True
            self._complete(cid, blob)

    def write(self, cid: str, index: int, chunk: bytes) -> bool:
        """Verify and write one downloaded chunk. The last missing chunk completes the blob."""
        blob = self._blobs.get(cid)
        if blob is None:
            raise LocalError(f"{cid} is not being downloaded", field="blob")
        if index in blob.missing:
            leaf = self._storage.read(cid + PART, blob.size + index * LEAF_BYTES, LEAF_BYTES)
            if len(chunk) != blob.chunk_bytes(index) or leaf_of(chunk) != leaf:
                return False
            self._storage.write(cid + PART, index * CHUNK_BYTES, chunk)
            blob.missing.discard(index)
            self._complete(cid, blob)
        return True

    def _complete(self, cid: str, blob: StoredBlob) -> None:
        if blob.is_complete:
            blob.is_scanned = False  # It stays partial if the rename fails.
            self._storage.rename(cid + PART, cid)
            blob.is_scanned = True
            if blob.spare_ms <= blob.until_ms + _PARTIAL_KEPT_MS:  # It was cached only so that its download can resume.
                self.unspare(cid)


def _pieces_of(size: int) -> list[range]:
    """Split the chunk indices of a blob of `size` bytes into the pieces that `preload` reads at once."""
    indices = range(chunks_in(size))
    return [indices[start : start + PRELOAD_PIECE_CHUNKS] for start in indices[::PRELOAD_PIECE_CHUNKS]]


def file_store(folder: Path, quota_bytes: int, clock: Clock, others: Callable[[], Iterable[Path]] = tuple) -> BlobStore:
    """Create a store in a folder that only it writes to. It can adopt complete blobs from the `others` folders."""
    return BlobStore(FolderStorage(folder, others), quota_bytes, clock)


def memory_store(quota_bytes: int, clock: Clock) -> BlobStore:
    """Create an in-memory store, for simulated nodes and tests."""
    return BlobStore(MemoryStorage(), quota_bytes, clock)
