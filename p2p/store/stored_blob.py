"""The layout of a stored blob: its data, its chunk hashes (`envelope/cid.py`), and a trailer."""

from __future__ import annotations

import struct
from dataclasses import dataclass, field

import trio

from ...protocol.envelope.cid import CHUNK_BYTES, LEAF_BYTES, chunks_in, cid_of_leaves
from ...protocol.hub import HubFile, digest_cid
from ...protocol.limits.data import STORED_MAX_BYTES

TRAILER = struct.Struct(">QQQ")  # the fields `until_ms`, `spare_ms` and `size`
OWNER_SEPARATOR = "@"  # A blob in a namespace is stored under its CID, this character, and a hash of its owner.
DOWNLOAD_MARK = OWNER_SEPARATOR + "hub-"  # It occurs only in the keys of unfinished hub files.


@dataclass(slots=True)
class StoredBlob:
    """The in-memory state of one stored blob."""

    size: int
    until_ms: int
    spare_ms: int  # it stays cached until this time unless its space is needed
    is_scanned: bool  # whether `missing` is known; a partial blob from an earlier process must be scanned first
    missing: set[int] = field(default_factory=set)
    """Chunk indices; never replaced, since active downloads watch this set."""
    leaves_verified: bool = False  # whether this process has checked the chunk hashes against the CID
    active_downloads: int = 0
    reserved_bytes: int = 0  # the total that the active downloads may write
    scan_lock: trio.Lock = field(default_factory=trio.Lock)
    preloaded_at_ms: dict[range, int] = field(default_factory=dict)
    """The Unix time at which `preload` last verified each piece, by the piece's chunk indices."""

    @property
    def is_complete(self) -> bool:
        """Whether all chunks are present."""
        return self.is_scanned and not self.missing

    @property
    def bytes(self) -> int:
        """The storage space of the complete blob."""
        return length_of(self.size)

    def chunk_bytes(self, index: int) -> int:
        """Return a chunk's expected size. If a forged CID states other sizes, its chunks are never accepted."""
        return min(CHUNK_BYTES, self.size - index * CHUNK_BYTES)

    @property
    def missing_bytes(self) -> int:
        """The total size of the missing chunks."""
        last = chunks_in(self.size) - 1
        return CHUNK_BYTES * len(self.missing) - ((last + 1) * CHUNK_BYTES - self.size) * (last in self.missing)


def cid_in(key: str) -> str:
    """Return the CID of the blob that is stored under `key`."""
    return key.rsplit(OWNER_SEPARATOR, 1)[0]


def download_key(file: HubFile) -> str:
    """Return the key of an unfinished hub file. An order that misstates the size or the gate gets another key."""
    return f"{digest_cid(file.sha256)}{DOWNLOAD_MARK}{file.size}{'-gated' if file.gated else ''}"


def leaves_match(leaves: bytes, size: int, key: str) -> bool:
    """Return whether chunk hashes and a size match the CID in a blob's key."""
    has_valid_length = size <= STORED_MAX_BYTES and len(leaves) == LEAF_BYTES * chunks_in(size)
    return has_valid_length and cid_of_leaves(leaves, size) == cid_in(key)


def length_of(size: int) -> int:
    """Return the storage space of a blob of `size` bytes."""
    return size + LEAF_BYTES * chunks_in(size) + TRAILER.size
