"""One blob in a storage, as an array: its bytes, its leaves (`envelope/cid.py`), until when it is needed and until when
it is welcome, its size.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field

import trio

from ...protocol.envelope.cid import CHUNK_BYTES, LEAF_BYTES, chunks_in, cid_of_leaves
from ...protocol.limits.data import STORED_MAX_BYTES

END = struct.Struct(">QQQ")  # needed until, welcome until (Unix ms), bytes of the blob


@dataclass(slots=True)
class StoredBlob:
    """What is known of it."""

    size: int
    until_ms: int
    spare_ms: int  # until when it may stay if nobody needs its room
    looked: bool  # whether `missing` is known: the process that wrote a part may have ended at any moment
    missing: set[int] = field(default_factory=set)  # chunks; always the same set, which the fetches under way watch
    sure: bool = False  # whether its leaves were compared with the CID since this process began
    bringing: int = 0  # fetches under way
    promised: int = 0  # bytes that those fetches may write together
    looking: trio.Lock = field(default_factory=trio.Lock)

    @property
    def whole(self) -> bool:
        """All of it is here."""
        return self.looked and not self.missing

    @property
    def bytes(self) -> int:
        """In the storage, when all of it is there."""
        return length_of(self.size)

    def chunk_bytes(self, index: int) -> int:
        """A tree can be built over other sizes than its chunks have; then they never come."""
        return min(CHUNK_BYTES, self.size - index * CHUNK_BYTES)

    @property
    def owed(self) -> int:
        """Bytes that are still to be written."""
        last = chunks_in(self.size) - 1
        return CHUNK_BYTES * len(self.missing) - ((last + 1) * CHUNK_BYTES - self.size) * (last in self.missing)


def belong(leaves: bytes, size: int, cid: str) -> bool:
    """Whether these are the leaves of a blob."""
    fitting = size <= STORED_MAX_BYTES and len(leaves) == LEAF_BYTES * chunks_in(size)
    return fitting and cid_of_leaves(leaves, size) == cid


def length_of(size: int) -> int:
    """Bytes that a blob of `size` takes in the storage."""
    return size + LEAF_BYTES * chunks_in(size) + END.size
