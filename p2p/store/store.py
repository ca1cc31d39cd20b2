"""Blobs on a shelf: what is held, for how long, and whether another one fits.

A blob is one array (`held.py`), so nothing else has to be in step with it, and a restart finds everything again. Its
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
from ...protocol.limits.data import STORED_MAX_BYTES
from ...protocol.limits.shared import MICRO
from ...protocol.ports.machine import Blob, BlobFile, Clock
from ..limits.transport import DISK_SPARE_BYTES
from .backends import BlobStorage, FolderStorage, MemoryStorage
from .intake import Source, chunks_of, chunks_of_stream, size_of
from .stored_blob import END, StoredBlob, belong, length_of

_log = structlog.get_logger()
_PART, _NEW, _LINK = ".part", ".new", ".link"
_VERIFIED_KEPT_MS = 60_000  # until whoever asked for a blob by its hash has said for how long it is needed


@dataclass(slots=True)
class _NewBlob:
    """A blob that is being written under a temporary name."""

    name: str
    size: int = 0
    leaves: bytearray = field(default_factory=bytearray)


class BlobStore:
    """The port Store over a shelf. `quota_bytes` bounds everything on it."""

    def __init__(self, shelf: BlobStorage, quota_bytes: int, clock: Clock) -> None:
        self._shelf, self._quota, self._clock = shelf, quota_bytes, clock
        self._held: dict[str, StoredBlob] = {}
        self._numbers = count()
        self._putting = 0
        """Bytes on the shelf that are of no blob yet."""
        self._links: dict[str, str] = {}
        lengths = shelf.lengths()
        for name, length in lengths.items():
            self._find(name, length)
        for name in lengths:
            if name.endswith(_LINK):
                self._find_link(name, shelf.read(name, 0, lengths[name]).decode(errors="replace"))

    def _find_link(self, name: str, cid: str) -> None:
        if cid in self._held:
            self._links[name.removesuffix(_LINK)] = cid
        else:
            self._shelf.remove(name)

    def _find(self, name: str, length: int) -> None:
        cid, part = name.removesuffix(_PART), name.endswith(_PART)
        if is_cid(cid) and length >= END.size:
            until_ms, spare_ms, size = END.unpack(self._shelf.read(name, length - END.size, END.size))
            if size <= STORED_MAX_BYTES and length_of(size) == length:
                self._held[cid] = StoredBlob(size, until_ms, spare_ms, looked=not part)
                return
        if is_cid(cid) or name.endswith(_NEW):
            _log.info("blob_unfinished", name=name, bytes=length)
            self._shelf.remove(name)

    def room(self) -> int:
        """Bytes that another blob may have, once all is removed whose time is over."""
        now_ms = self._clock.unix_ms()
        for cid in [cid for cid in self._unneeded() if self._held[cid].spare_ms <= now_ms]:
            self.drop(cid)
        free = self._free() + self._spared()
        return max(0, free - (length_of(free) - free)) if free > 0 else 0

    def _unneeded(self) -> list[str]:
        """What could go, the one first whose last use is longest ago."""
        now_ms = self._clock.unix_ms()
        over = [cid for cid, held in self._held.items() if held.until_ms <= now_ms and not held.bringing]
        return sorted(over, key=lambda cid: self._held[cid].until_ms)

    def _spared(self) -> int:
        return sum(self._held[cid].bytes - self._held[cid].owed for cid in self._unneeded())

    def _free(self) -> int:
        """Bytes that quota and disk leave; below 0 when more is promised than there is."""
        used, owed = self._putting, 0
        for held in self._held.values():
            promised = min(held.owed, held.promised)
            used += held.bytes - held.owed + promised
            owed += promised
        return min(self._quota - used, self._shelf.free_bytes() - owed - DISK_SPARE_BYTES)

    def size(self, cid: str) -> int | None:
        """Bytes of a whole blob."""
        if cid not in self._held and is_cid(cid) and (length := self._shelf.adopt(cid)) is not None:
            self._find(cid, length)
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
            self._link(name, await self._finish(new, self._clock.unix_ms() + _VERIFIED_KEPT_MS))
            return True

    @contextmanager
    def _new_blob(self, size: int) -> Iterator[_NewBlob]:
        self._check_room(length_of(size))
        new = _NewBlob(f"{next(self._numbers)}{_NEW}")
        try:
            yield new
        finally:
            self._putting -= new.size
            self._shelf.remove(new.name)

    async def _append(self, new: _NewBlob, chunk: bytes) -> None:
        self._check_room(len(chunk))
        self._shelf.write(new.name, new.size, chunk)
        self._putting += len(chunk)
        new.leaves += leaf_of(chunk)
        new.size += len(chunk)
        await trio.lowlevel.checkpoint()

    async def _finish(self, new: _NewBlob, until_ms: int) -> str:
        self._shelf.write(new.name, new.size, bytes(new.leaves) + END.pack(until_ms, 0, new.size))
        await self._shelf.sync(new.name)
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
        self._link(name, cid)
        return True

    def _link(self, name: str, cid: str) -> None:
        self._shelf.write(name + _LINK, 0, cid.encode())
        self._links[name] = cid

    def resolve(self, name: str) -> str:
        """See the port."""
        return self._links.get(name, name)

    def _name(self, name: str, cid: str, size: int, until_ms: int) -> None:
        """What was put is a blob from now on, unless it was one before."""
        held = self._held.setdefault(cid, StoredBlob(size, until_ms, 0, looked=False))
        if not held.whole:
            self._shelf.remove(cid + _PART)
            self._shelf.rename(name, cid)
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
        return None if size is None else self._shelf.lend(cid, size)

    async def view(self, cid: str) -> bytes | memoryview | None:
        """Compared as for `lend`."""
        lent = await self.lend(cid)
        return self._shelf.view(cid, lent.size) if isinstance(lent, BlobFile) else lent

    async def spool(self, size: int, fill: Callable[[Callable[[bytes], None]], Awaitable[None]]) -> memoryview:
        """It counts towards the quota for as long as the view exists."""
        self._check_room(size)
        name, written = f"{next(self._numbers)}{_NEW}", 0

        def write(chunk: bytes) -> None:
            nonlocal written
            self._shelf.write(name, written, chunk)
            written += len(chunk)

        self._putting += size
        try:
            await fill(write)
            view = self._shelf.view(name, size)
        except BaseException:
            self._release(size)
            raise
        finally:
            self._shelf.remove(name)
        weakref.finalize(view, self._release, size)
        return view

    def _release(self, size: int) -> None:
        self._putting -= size

    def lend_part(self, cid: str) -> BlobFile | None:
        """Its file has its whole length from the beginning on, and keeps its place when the last chunk comes."""
        held = self._held.get(cid)
        if held is None or not held.looked:
            return None
        lent = self._shelf.lend(self._place(cid, held), held.size)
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
            self._shelf.rename(cid, cid + _PART)
        except LocalError:
            del self._held[cid]

    def _chunk(self, name: str, held: StoredBlob, index: int) -> bytes | None:
        chunk = self._shelf.read(name, index * CHUNK_BYTES, held.chunk_bytes(index))
        leaf = self._shelf.read(name, held.size + index * LEAF_BYTES, LEAF_BYTES)
        return chunk if leaf_of(chunk) == leaf else None

    def leaves(self, cid: str) -> tuple[int, bytes] | None:
        """None also when they do not belong to the CID any more."""
        held = self._held.get(cid)
        if held is None:
            return None
        leaves = self._shelf.read(self._place(cid, held), held.size, LEAF_BYTES * chunks_in(held.size))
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
            self._check_room(length_of(size) - size + wanted)
            self._shelf.write(cid + _PART, size, leaves + END.pack(until_ms, 0, size))
            self._held[cid] = StoredBlob(size, until_ms, 0, looked=True, sure=True, missing=set(range(chunks_in(size))))
        held = self._held[cid]
        held.bringing += 1
        held.promised += wanted
        try:
            async with held.looking:
                if not held.looked:
                    self._shelf.write(cid + _PART, size, leaves)
                    held.sure = True
                    await self._look(cid, held)
            if held.missing:
                owed = min(held.owed, wanted)
                self._check_room(owed, promised=owed)
            self.keep(cid, until_ms)
            yield held.missing
        finally:
            held.bringing -= 1
            held.promised -= wanted

    async def _look(self, cid: str, held: StoredBlob) -> None:
        """Which chunks of a part have to be written."""
        missing = set()
        for index in range(chunks_in(held.size)):
            if self._chunk(cid + _PART, held, index) is None:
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
            leaf = self._shelf.read(cid + _PART, held.size + index * LEAF_BYTES, LEAF_BYTES)
            if len(chunk) != held.chunk_bytes(index) or leaf_of(chunk) != leaf:
                return False
            self._shelf.write(cid + _PART, index * CHUNK_BYTES, chunk)
            held.missing.discard(index)
            self._complete(cid, held)
        return True

    def _complete(self, cid: str, held: StoredBlob) -> None:
        if held.whole:
            self._shelf.rename(cid + _PART, cid)

    def keep(self, cid: str, until_ms: int) -> None:
        """Nobody's need makes another's time shorter."""
        held = self._held.get(cid)
        if held is not None and held.until_ms < until_ms:
            held.until_ms = until_ms
            self._note(cid, held)

    def spare(self, cid: str, until_ms: int) -> None:
        """Beyond its time, as a part of the room that others are offered."""
        held = self._held.get(cid)
        if held is not None and held.spare_ms < until_ms:
            held.spare_ms = until_ms
            self._note(cid, held)

    def _note(self, cid: str, held: StoredBlob) -> None:
        end = END.pack(held.until_ms, held.spare_ms, held.size)
        self._shelf.write(self._place(cid, held), held.bytes - END.size, end)

    def drop(self, cid: str) -> None:
        """Whole or in part, unless it is just being brought."""
        held = self._held.get(cid)
        if held is not None and not held.bringing:
            self._shelf.remove(self._place(cid, held))
            del self._held[cid]
            for name in [name for name, target in self._links.items() if target == cid]:
                self._shelf.remove(name + _LINK)
                del self._links[name]

    def _place(self, cid: str, held: StoredBlob) -> str:
        return cid if held.whole else cid + _PART

    def _check_room(self, count: int, *, promised: int = 0) -> None:
        """LocalError unless so many bytes fit; `promised` of them are counted as used already."""
        self.room()
        free = self._free() + promised
        if count <= free + self._spared():
            for cid in self._unneeded():
                if count <= free:
                    break
                self.drop(cid)
                free = self._free() + promised
        if count > free:
            there, kept = min(self._quota, self._shelf.free_bytes()) / MICRO, DISK_SPARE_BYTES / MICRO
            said = (
                f"{self._shelf}: {count / MICRO:.1f} MB do not fit: {there:.0f} MB are free, and {kept:.0f} MB are "
                "reserved"
            )
            raise LocalError(said, field="disk", fix="free disk space there, or choose another --home")


def file_store(folder: Path, quota_bytes: int, clock: Clock, others: Callable[[], Iterable[Path]] = tuple) -> BlobStore:
    """A store whose blobs are files of a folder that nobody else writes to. It also finds whole blobs in `others`."""
    return BlobStore(FolderStorage(folder, others), quota_bytes, clock)


def memory_store(quota_bytes: int, clock: Clock) -> BlobStore:
    """A store for simulated nodes and for tests."""
    return BlobStore(MemoryStorage(), quota_bytes, clock)
