"""Reads and writes blobs by CID. `inventory.py` decides whether they fit, and how long they stay.

A blob is one array (`stored_blob.py`), so nothing else has to be in step with it, and a restart finds it again. Its
name is its CID; while chunks are missing, with PART behind it. A chunk is compared with its leaf whenever it is read or
written: damage makes a whole blob a part again, of which only that chunk has to be fetched. A file from a model
hub also has a link: a small file, named after the SHA-256 of the whole blob, that holds its CID.
"""

from __future__ import annotations

import hashlib
import weakref
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Iterator
from collections.abc import Set as AbstractSet
from contextlib import aclosing, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

import structlog
import trio

from ...protocol.envelope.cid import CHUNK_BYTES, LEAF_BYTES, chunks_in, cid_of_leaves, is_cid, leaf_of
from ...protocol.errors import LocalError, RemoteError
from ...protocol.ports.machine import Blob, BlobFile, Clock
from .backends import BlobStorage, FolderStorage, MemoryStorage
from .intake import Source, chunks_of, chunks_of_stream, size_of
from .inventory import NEW, PART, BlobInventory, stored_name
from .stored_blob import END, StoredBlob, belong, length_of

_log = structlog.get_logger()
_VERIFIED_KEPT_MS = 60_000  # until whoever asked for a blob by its hash has said for how long it is needed


@dataclass(slots=True)
class _NewBlob:
    """A blob that is being written under a temporary name."""

    name: str
    size: int = 0
    leaves: bytearray = field(default_factory=bytearray)


class BlobStore:
    """The port Store over a `BlobStorage`. `quota_bytes` bounds everything in it."""

    def __init__(self, storage: BlobStorage, quota_bytes: int, clock: Clock) -> None:
        self._storage = storage
        self._clock = clock
        self._inventory = BlobInventory(storage, quota_bytes, clock)
        self._held = self._inventory.blobs
        self._numbers = count()

    def room(self) -> int:
        """See the port."""
        return self._inventory.room()

    def keep(self, cid: str, until_ms: int) -> None:
        """See the port."""
        self._inventory.keep(cid, until_ms)

    def spare(self, cid: str, until_ms: int) -> None:
        """See the port."""
        self._inventory.spare(cid, until_ms)

    def drop(self, cid: str) -> None:
        """See the port."""
        self._inventory.drop(cid)

    def size(self, cid: str) -> int | None:
        """Bytes of a whole blob."""
        if cid not in self._held and is_cid(cid) and (length := self._storage.adopt(cid)) is not None:
            self._inventory.find(cid, length)
        held = self._held.get(cid)
        return held.size if held is not None and held.whole else None

    async def put(self, source: Source, *, until_ms: int) -> str:
        """Written beside, synced, and only then named."""
        with self._new_blob(size_of(source)) as new:
            for chunk in chunks_of(source):
                await self._append(new, chunk)
            return await self._finish(new, until_ms)

    async def put_verified(self, pieces: AsyncIterable[bytes], size: int, sha256: bytes, name: str) -> bool:
        """A download with another hash leaves nothing behind."""
        digest = hashlib.sha256()
        with self._new_blob(size) as new:
            async with aclosing(chunks_of_stream(pieces)) as chunks:
                async for chunk in chunks:
                    if new.size + len(chunk) > size:
                        return False
                    digest.update(chunk)
                    await self._append(new, chunk)
            if digest.digest() != sha256:
                return False
            self._inventory.link(name, await self._finish(new, self._clock.unix_ms() + _VERIFIED_KEPT_MS))
            return True

    @contextmanager
    def _new_blob(self, size: int) -> Iterator[_NewBlob]:
        self._inventory.make_room(length_of(size))
        new = _NewBlob(f"{next(self._numbers)}{NEW}")
        try:
            yield new
        finally:
            self._inventory.pending_bytes -= new.size
            self._storage.remove(new.name)

    async def _append(self, new: _NewBlob, chunk: bytes) -> None:
        self._inventory.make_room(len(chunk))
        self._storage.write(new.name, new.size, chunk)
        self._inventory.pending_bytes += len(chunk)
        new.leaves += leaf_of(chunk)
        new.size += len(chunk)
        await trio.lowlevel.checkpoint()

    async def _finish(self, new: _NewBlob, until_ms: int) -> str:
        self._storage.write(new.name, new.size, bytes(new.leaves) + END.pack(until_ms, 0, new.size))
        await self._storage.sync(new.name)
        cid = cid_of_leaves(bytes(new.leaves), new.size)
        self._name(new.name, cid, new.size, until_ms)
        return cid

    async def verify(self, cid: str, sha256: bytes, name: str) -> bool:
        """Reads all of it."""
        digest = hashlib.sha256()
        for index in range(chunks_in(self.size(cid) or 0)):
            if (chunk := self.chunk(cid, index)) is None:
                return False
            digest.update(chunk)
            await trio.lowlevel.checkpoint()
        if digest.digest() != sha256:
            return False
        self.keep(cid, self._clock.unix_ms() + _VERIFIED_KEPT_MS)
        self._inventory.link(name, cid)
        return True

    def resolve(self, name: str) -> str:
        """See the port."""
        return self._inventory.resolve(name)

    def _name(self, name: str, cid: str, size: int, until_ms: int) -> None:
        """What was put is a blob from now on, unless it was one before."""
        held = self._held.setdefault(cid, StoredBlob(size, until_ms, 0, looked=False))
        if not held.whole:
            self._storage.remove(cid + PART)
            self._storage.rename(name, cid)
            held.missing.clear()
            held.looked = held.sure = True
            held.until_ms, until_ms = until_ms, max(held.until_ms, until_ms)
        self.keep(cid, until_ms)

    async def read(self, cid: str, start: int = 0, count: int | None = None) -> bytes | None:
        """Chunk by chunk, letting others work in between."""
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
        """Each chunk compared first: whoever computes with a damaged one answers for it."""
        size = self.size(cid)
        for index in range(chunks_in(size or 0)):
            if self.chunk(cid, index) is None:
                return None
            await trio.lowlevel.checkpoint()
        return None if size is None else self._storage.lend(cid, size)

    async def view(self, cid: str) -> bytes | memoryview | None:
        """Compared as for `lend`."""
        lent = await self.lend(cid)
        return self._storage.view(cid, lent.size) if isinstance(lent, BlobFile) else lent

    async def spool(self, size: int, fill: Callable[[Callable[[bytes], None]], Awaitable[None]]) -> memoryview:
        """It counts towards the quota for as long as the view exists."""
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
        """Its file has its whole length from the beginning on, and keeps its place when the last chunk comes."""
        held = self._held.get(cid)
        if held is None or not held.looked:
            return None
        lent = self._storage.lend(stored_name(cid, held), held.size)
        return lent if isinstance(lent, BlobFile) else None

    def chunk(self, cid: str, index: int) -> bytes | None:
        """Compared with its leaf."""
        held = self._held.get(cid)
        if held is None or not held.whole or not 0 <= index < chunks_in(held.size):
            return None
        chunk = self._chunk(cid, held, index)
        if chunk is None:
            _log.error("blob_damaged", cid=cid, chunk=index)
            self._demote(cid, held)
        return chunk

    def _demote(self, cid: str, held: StoredBlob) -> None:
        """A whole blob is a part from now on, or gone if somebody has removed its file."""
        held.looked = held.sure = False
        try:
            self._storage.rename(cid, cid + PART)
        except LocalError:
            del self._held[cid]

    def _chunk(self, name: str, held: StoredBlob, index: int) -> bytes | None:
        chunk = self._storage.read(name, index * CHUNK_BYTES, held.chunk_bytes(index))
        leaf = self._storage.read(name, held.size + index * LEAF_BYTES, LEAF_BYTES)
        return chunk if leaf_of(chunk) == leaf else None

    def leaves(self, cid: str) -> tuple[int, bytes] | None:
        """None also when they do not belong to the CID any more."""
        held = self._held.get(cid)
        if held is None:
            return None
        leaves = self._storage.read(stored_name(cid, held), held.size, LEAF_BYTES * chunks_in(held.size))
        held.sure = held.sure or belong(leaves, held.size, cid)
        return (held.size, leaves) if held.sure else None

    @asynccontextmanager
    async def bring(
        self, cid: str, size: int, leaves: bytes, *, until_ms: int, chunks: int | None = None
    ) -> AsyncIterator[AbstractSet[int]]:
        """The place is promised while the context is open; afterwards a part has what it really takes."""
        if not belong(leaves, size, cid):
            raise RemoteError(f"the chunk hashes do not match {cid}")
        wanted = size if chunks is None else min(size, chunks * CHUNK_BYTES)
        if cid not in self._held:
            self._inventory.make_room(length_of(size) - size + wanted)
            self._storage.write(cid + PART, size, leaves + END.pack(until_ms, 0, size))
            self._held[cid] = StoredBlob(size, until_ms, 0, looked=True, sure=True, missing=set(range(chunks_in(size))))
        held = self._held[cid]
        held.bringing += 1
        held.promised += wanted
        try:
            async with held.looking:
                if not held.looked:
                    self._storage.write(cid + PART, size, leaves)
                    held.sure = True
                    await self._look(cid, held)
            if held.missing:
                owed = min(held.owed, wanted)
                self._inventory.make_room(owed, promised=owed)
            self.keep(cid, until_ms)
            yield held.missing
        finally:
            held.bringing -= 1
            held.promised -= wanted

    async def _look(self, cid: str, held: StoredBlob) -> None:
        """Which chunks of a part have to be written."""
        missing = set()
        for index in range(chunks_in(held.size)):
            if self._chunk(cid + PART, held, index) is None:
                missing.add(index)
            await trio.lowlevel.checkpoint()
        if not held.looked:  # nor put meanwhile
            held.missing |= missing
            held.looked = True
            self._complete(cid, held)

    def write(self, cid: str, index: int, chunk: bytes) -> bool:
        """The last one makes the blob whole."""
        held = self._held.get(cid)
        if held is None:
            raise LocalError(f"{cid} is not being downloaded", field="blob")
        if index in held.missing:
            leaf = self._storage.read(cid + PART, held.size + index * LEAF_BYTES, LEAF_BYTES)
            if len(chunk) != held.chunk_bytes(index) or leaf_of(chunk) != leaf:
                return False
            self._storage.write(cid + PART, index * CHUNK_BYTES, chunk)
            held.missing.discard(index)
            self._complete(cid, held)
        return True

    def _complete(self, cid: str, held: StoredBlob) -> None:
        if held.whole:
            self._storage.rename(cid + PART, cid)


def file_store(folder: Path, quota_bytes: int, clock: Clock, others: Callable[[], Iterable[Path]] = tuple) -> BlobStore:
    """A store whose blobs are files of a folder that nobody else writes to. It also finds whole blobs in `others`."""
    return BlobStore(FolderStorage(folder, others), quota_bytes, clock)


def memory_store(quota_bytes: int, clock: Clock) -> BlobStore:
    """A store for simulated nodes and for tests."""
    return BlobStore(MemoryStorage(), quota_bytes, clock)
