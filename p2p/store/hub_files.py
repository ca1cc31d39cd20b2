"""Stores the files of a model hub, and the progress of their downloads.

A file's CID is unknown until all of it has arrived, so it is a partial blob under a key made from its SHA-256. Each
chunk's hash is written after the chunk. The hashes therefore record the progress, and later reveal damaged chunks.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator
from collections.abc import Set as AbstractSet
from contextlib import contextmanager

import trio

from ...protocol.envelope.cid import CHUNK_BYTES, LEAF_BYTES, chunks_in, cid_of_leaves, leaf_of
from ...protocol.hub import HubFile
from ...protocol.limits.data import FROZEN_KEPT_S
from ...protocol.ports.machine import Clock
from .backends import BlobStorage
from .inventory import PART, BlobInventory
from .stored_blob import TRAILER, StoredBlob, download_key, length_of

_SPACE_CHECK_CHUNKS = 16  # Other programs also fill the disk, so free space is checked again after this many chunks.


class HubFileStore:
    """Implements the `HubFileCache` interface on a blob store's storage and inventory."""

    def __init__(self, storage: BlobStorage, inventory: BlobInventory, clock: Clock) -> None:
        self._storage = storage
        self._inventory = inventory
        self._clock = clock

    def stored_bytes(self, file: HubFile) -> int:
        blob = self._inventory.blobs.get(self._inventory.key_of(file))
        return 0 if blob is None else min(file.size, blob.size - blob.missing_bytes)

    def pin(self, files: Collection[HubFile]) -> int:
        self._inventory.pinned_files = tuple({download_key(file): file for file in files}.values())
        return self._inventory.available_bytes()

    def exceeds_quota(self, files: Collection[HubFile]) -> bool:
        return sum(length_of(file.size) for file in files) > self._inventory.quota_bytes

    @contextmanager
    def resume(self, file: HubFile) -> Iterator[ResumedFile]:
        resumed_file = ResumedFile(self._storage, self._inventory, self._clock, file)
        try:
            yield resumed_file
        finally:
            resumed_file.close()


class ResumedFile:
    """Implements the `PartialFile` interface. Nothing is created or evicted until a chunk arrives."""

    def __init__(self, storage: BlobStorage, inventory: BlobInventory, clock: Clock, file: HubFile) -> None:
        self._storage = storage
        self._inventory = inventory
        self._clock = clock
        self._file = file
        self._key = download_key(file)
        self._name = self._key + PART
        self._digest = hashlib.sha256()
        self._hashed_chunks = 0
        self._written_chunks = 0
        self._reuse_damaged_copy()
        all_chunks = set(range(chunks_in(file.size)))
        self._blob = inventory.blobs.get(self._key) or StoredBlob(file.size, 0, 0, is_scanned=False, missing=all_chunks)
        self._blob.active_downloads += 1
        self._blob.reserved_bytes += file.size

    def _reuse_damaged_copy(self) -> None:
        """Turn a damaged copy back into a download, so that only its damaged chunks are fetched."""
        cid = self._inventory.key_of(self._file)
        blob = self._inventory.blobs.get(cid)
        if cid != self._key and blob is not None and not blob.is_scanned and blob.size == self._file.size:
            self._storage.rename(cid + PART, self._name)
            self._inventory.drop(cid)
            self._inventory.find(self._name, blob.bytes)

    @property
    def missing(self) -> AbstractSet[int]:
        return self._blob.missing

    def write(self, index: int, chunk: bytes) -> None:
        if self._key not in self._inventory.blobs:
            self._create()
        elif self._written_chunks % _SPACE_CHECK_CHUNKS == 0:
            self._inventory.make_room(self._blob.missing_bytes, reserved_bytes=self._blob.missing_bytes)
        self._storage.write(self._name, index * CHUNK_BYTES, chunk)
        self._storage.write(self._name, self._file.size + index * LEAF_BYTES, leaf_of(chunk))
        self._blob.missing.discard(index)
        self._written_chunks += 1
        self._hash(index, chunk)

    def _create(self) -> None:
        is_reserved = self._key in map(self._inventory.key_of, self._inventory.pinned_files)
        self._inventory.make_room(self._blob.bytes, reserved_bytes=self._blob.bytes * is_reserved)
        self._write_trailer()
        self._inventory.blobs[self._key] = self._blob

    def _write_trailer(self) -> None:
        blob = self._blob
        blob.until_ms = self._clock.unix_ms()
        blob.spare_ms = blob.until_ms + round(1_000 * FROZEN_KEPT_S)
        trailer = TRAILER.pack(blob.until_ms, blob.spare_ms, blob.size)
        self._storage.write(self._name, blob.bytes - TRAILER.size, trailer)

    def _hash(self, index: int, chunk: bytes) -> None:
        if index == self._hashed_chunks:
            self._digest.update(chunk)
            self._hashed_chunks += 1

    async def check_chunks(self) -> None:
        for index in range(self._hashed_chunks, chunks_in(self._file.size)):
            chunk = self._storage.read(self._name, index * CHUNK_BYTES, self._blob.chunk_bytes(index))
            if leaf_of(chunk) == self._storage.read(self._name, self._file.size + index * LEAF_BYTES, LEAF_BYTES):
                self._hash(index, chunk)
            else:
                self._blob.missing.add(index)
            await trio.lowlevel.checkpoint()

    async def finish(self) -> bool:
        inventory = self._inventory
        size = self._file.size
        if self._digest.digest() != self._file.sha256:
            self._storage.remove(self._name)
            del inventory.blobs[self._key]
            return False
        self._write_trailer()
        await self._storage.sync(self._name)
        cid = cid_of_leaves(self._storage.read(self._name, size, LEAF_BYTES * chunks_in(size)), size)
        inventory.link(self._file.cid, cid)  # The link comes first, or a crash could leave the file without its name.
        inventory.commit(self._name, cid, size, self._blob.until_ms)
        inventory.spare(cid, self._blob.spare_ms)
        self._storage.remove(self._name)
        del inventory.blobs[self._key]
        return True

    def close(self) -> None:
        self._blob.active_downloads -= 1
        self._blob.reserved_bytes -= self._file.size
