"""The interfaces to local resources: the journal, the blob store, the clock and randomness."""

from __future__ import annotations

from collections.abc import AsyncIterable, Awaitable, Callable, Collection, Iterable, Iterator
from collections.abc import Set as AbstractSet
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from .hub import HubFileCache


class Journal(Protocol):
    """An ordered, durable key-value store. `put` returns once the record is on disk; an empty value deletes it."""

    def put(self, key: bytes, value: bytes) -> None: ...
    def note(self, key: bytes, value: bytes) -> None:
        """Write a record without syncing it. It survives a crash, but until the next `put` not a power cut."""

    def get(self, key: bytes) -> bytes | None: ...
    def items(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the records whose key starts with `prefix`, in key order."""

    def exclusive(self) -> AbstractContextManager[object]:
        """Lock out other writing processes, so that a `get` and a `put` are atomic. Never await in this context."""


class Clock(Protocol):
    """Wall time and monotonic time; timers use trio's own clock."""

    def unix_ms(self) -> int: ...
    def monotonic_ms(self) -> int: ...


class Randomness(Protocol):
    """A source of secrets and salts. It is the operating system's, except in the simulator, where it is seeded."""

    def bytes(self, count: int) -> bytes: ...


@dataclass(frozen=True, slots=True)
class BlobFile:
    """A blob on disk, which is the first `size` bytes of an immutable file."""

    path: Path
    size: int
    bring: Callable[[Collection[int]], Awaitable[None]] | None = None
    """For a partial blob, a function that fetches more chunks into the file. Missing chunks read as zeros."""

    def __len__(self) -> int:
        return self.size


Blob = bytes | memoryview | BlobFile  # the large ones are never read into a node's own memory


class Blobs(Protocol):
    """Stores blobs by CID, in chunks (`envelope/cid.py`) that are verified on every read and write.

    A blob that would exceed the quota or the disk is refused up front with LocalError(field='disk'). Each blob expires
    at a Unix time in milliseconds, which `keep` can extend.
    """

    def size(self, cid: str) -> int | None:
        """Return a blob's size, or None unless it is stored completely."""

    def stored_bytes(self, cid: str) -> int:
        """Return how many bytes of a blob have arrived."""

    async def put(self, source: bytes | memoryview | Path | Iterable[bytes], *, until_ms: int) -> str:
        """Store bytes, a file, or pieces of any length; returns the CID."""

    async def put_result(self, source: BlobFile | Iterable[bytes], *, until_ms: int) -> str:
        """Store work that is already done, even beyond the quota and in the disk's reserve. Returns the CID.

        A file is not copied where it can be linked. It then grows by the blob's metadata, and must never change again.
        """

    async def read(self, cid: str, start: int = 0, count: int | None = None) -> bytes | None:
        """Read a blob or a range of it. Returns None if the data is missing or damaged."""

    async def lend(self, cid: str) -> Blob | None:
        """Return a blob that another process can read in place, or None if it is missing or damaged."""

    async def preload(self, cid: str, take_ram: Callable[[int], bool]) -> None:
        """Read and verify a stored blob in a thread, so that it is in the page cache and `lend` need not hash it.

        `take_ram` is called with the size of each piece before it is read. The first False ends the load.
        """

    async def view(self, cid: str) -> bytes | memoryview | None:
        """Memory-map a blob for this process. Returns None if it is missing or damaged."""

    def lend_part(self, cid: str) -> BlobFile | None:
        """Return a partial blob for another process to read, or None if it has no file."""

    def chunk(self, cid: str, index: int) -> bytes | None:
        """Read one chunk. A damaged chunk is marked as missing, which makes its blob incomplete."""

    def leaves(self, cid: str) -> tuple[int, bytes] | None:
        """Return the size and the chunk hashes of a complete or partial blob."""

    def bring(
        self, cid: str, size: int, leaves: bytes, *, until_ms: int, chunks: int | None = None
    ) -> AbstractAsyncContextManager[AbstractSet[int]]:
        """Reserve space for a blob, and start or resume its download.

        Yields the indices of the missing chunks, a set that shrinks with each `write`. With `chunks`, space is reserved
        for only that many. Raises RemoteError if `leaves` do not match the CID.
        """

    def write(self, cid: str, index: int, chunk: bytes) -> bool:
        """Write one chunk of a blob that is being downloaded. Returns False if its hash does not match."""

    async def sync(self, cid: str) -> None:
        """Make a downloaded blob and its expiry time survive a power cut."""

    def drop(self, cid: str) -> None:
        """Delete a blob now, regardless of its expiry time."""

    def keep(self, cid: str, until_ms: int) -> None:
        """Keep a blob at least until `until_ms`."""

    def pin(self, job: bytes, cids: Collection[str]) -> None:
        """Protect these blobs from expiry and eviction, in place of the job's earlier ones. Pins are not stored."""

    def spare(self, cid: str, until_ms: int) -> None:
        """Cache a blob until `until_ms`. If space runs out, the least recently used such blob is evicted first."""

    def unspare(self, cid: str) -> None:
        """Undo `spare`, so that the blob is deleted when it expires."""

    def expire(self, cid: str, at_ms: int) -> None:
        """Bring a blob's expiry forward to `at_ms`, unless it is spared indefinitely."""


class Store(Blobs, Protocol):
    """A machine's blob store. It holds this key's own blobs, hub files, and a namespace for each other owner."""

    def namespace(self, owner: bytes, inherited: Collection[str] = ()) -> Blobs:
        """Return the blobs of `owner`. It shares only the CIDs in `inherited` with the store, and none with others."""

    def pause_expiry(self, *, paused: bool) -> None:
        """Pause or resume the deletion of expired blobs. They can still be evicted if their space is needed."""

    def is_hub_file(self, name: str) -> bool:
        """Return whether a finished download has given this `HubFile.cid` to a blob."""

    def room(self) -> int:
        """Return the number of bytes available for another blob."""

    def unused_bytes(self) -> int:
        """Return the number of bytes that can be stored without evicting anything."""

    def evict(self, count: int) -> int:
        """Delete cached blobs until they add up to `count` bytes. Return their size."""

    def excess_bytes(self) -> int:
        """Delete cached blobs while the quota is exceeded, and return by how much the others still exceed it."""

    @property
    def hub_files(self) -> HubFileCache:
        """The downloads and reservations of hub files."""

    def resolve(self, name: str) -> str:
        """Return the CID of the verified blob whose `HubFile.cid` is `name`. Other names are returned unchanged."""

    async def put_named(self, name: str, pieces: AsyncIterable[bytes], *, until_ms: int) -> str:
        """Store a blob that this machine derives, and return its CID, which `resolve` then gives for `name`."""

    async def spool(self, size: int, fill: Callable[[Callable[[bytes], None]], Awaitable[None]]) -> memoryview:
        """Let `fill` write `size` bytes to a temporary file, and map it. The file lives as long as the view."""
