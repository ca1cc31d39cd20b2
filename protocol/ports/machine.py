"""What the machine itself gives: records that last, blobs by their CID, time, and chance."""

from __future__ import annotations

from collections.abc import AsyncIterable, Awaitable, Callable, Collection, Iterable, Iterator
from collections.abc import Set as AbstractSet
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol


class Journal(Protocol):
    """Ordered, durable key-value records. `put` returns after the record is on disk; an empty one is forgotten."""

    def put(self, key: bytes, value: bytes) -> None: ...
    def note(self, key: bytes, value: bytes) -> None:
        """As `put`, but on disk only with the next `put`: the end of the process loses nothing, a power cut may."""

    def get(self, key: bytes) -> bytes | None: ...
    def items(self, prefix: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Records whose key starts with `prefix`, in key order."""

    def exclusive(self) -> AbstractContextManager[object]:
        """No other process writes while the context is open, so a `get` and a `put` are atomic. Never await in it."""


class Clock(Protocol):
    """Wall time and monotonic time; timers use trio's own clock."""

    def unix_ms(self) -> int: ...
    def monotonic_ms(self) -> int: ...


class Randomness(Protocol):
    """Secrets and salts. The real one is the operating system's; the simulator's is seeded."""

    def bytes(self, count: int) -> bytes: ...


@dataclass(frozen=True, slots=True)
class BlobFile:
    """A blob that lies on the disk: the first `size` bytes of a file that nobody changes."""

    path: Path
    size: int
    bring: Callable[[Collection[int]], Awaitable[None]] | None = None
    """Of a blob that is here in part: fetches more of its chunks into the file. Until then they read as zeros."""

    def __len__(self) -> int:
        return self.size


Blob = bytes | memoryview | BlobFile  # the large ones are never read into a node's own memory


class Store(Protocol):
    """Blobs of any size by CID, in chunks (`envelope/cid.py`) that are checked whenever they are read or written. What
    does not fit into the quota, or onto the disk, is refused with LocalError(field='disk') before it is begun. Times
    are Unix milliseconds; a blob goes when its time is over, and whoever needs it longer says so with `keep`."""

    def room(self) -> int:
        """Bytes that another blob may have."""

    def size(self, cid: str) -> int | None:
        """Bytes of a blob; None unless all of it is here."""

    async def put(self, source: bytes | memoryview | Path | Iterable[bytes], *, until_ms: int) -> str:
        """Store bytes, a file, or pieces of any length; returns the CID."""

    async def put_verified(self, pieces: AsyncIterable[bytes], size: int, sha256: bytes, name: str) -> bool:
        """Store a download of `size` bytes if it has this hash; `resolve(name)` then finds it. The caller must `keep`
        it."""

    async def verify(self, cid: str, sha256: bytes, name: str) -> bool:
        """Whether a stored blob has this hash as a whole; if so, `resolve(name)` finds it from now on."""

    def resolve(self, name: str) -> str:
        """The CID of the verified blob whose `HubFile.cid` is `name`; any other name as it is."""

    async def read(self, cid: str, start: int = 0, count: int | None = None) -> bytes | None:
        """A range of a blob, or the whole of it; None when it is not here, or is damaged there."""

    async def lend(self, cid: str) -> Blob | None:
        """A blob for another process to read, where it lies; None as `read`."""

    async def view(self, cid: str) -> bytes | memoryview | None:
        """A blob for this process to read, mapped from its file; None as `read`."""

    async def spool(self, size: int, fill: Callable[[Callable[[bytes], None]], Awaitable[None]]) -> memoryview:
        """What `fill` writes, `size` bytes in all, mapped from a file that has no CID and goes with the view."""

    def lend_part(self, cid: str) -> BlobFile | None:
        """The same of one that is here in part; None where there is no file."""

    def chunk(self, cid: str, index: int) -> bytes | None:
        """One chunk. A damaged one is missing from now on, and so its blob is no longer whole."""

    def leaves(self, cid: str) -> tuple[int, bytes] | None:
        """Size and leaves of a blob, also of one that is here in part."""

    def bring(
        self, cid: str, size: int, leaves: bytes, *, until_ms: int, chunks: int | None = None
    ) -> AbstractAsyncContextManager[AbstractSet[int]]:
        """Make room for a blob, and go on where it was left off. Yields the numbers of the chunks that are missing:
        fewer with each `write`. Raises RemoteError when the leaves are those of another blob. `chunks`: room is
        needed for only so many of them."""

    def write(self, cid: str, index: int, chunk: bytes) -> bool:
        """A chunk of a blob that is being brought; False when it is another one."""

    def drop(self, cid: str) -> None:
        """Delete a blob now, whoever wanted it kept."""

    def keep(self, cid: str, until_ms: int) -> None:
        """Hold a blob until then at least."""

    def spare(self, cid: str, until_ms: int) -> None:
        """Hold it until then if nobody needs its room: who has waited longest for its next use goes first."""
