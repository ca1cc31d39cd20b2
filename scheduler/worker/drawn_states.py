"""Copies the states that jurors will ask for into the blob store, so that showing them needs no device.

All jurors check the same steps. Once these copies are complete the device computes the next instalment, and it may
even fail for good. Each blob begins with the job's id: no other blob has its CID, so it can be deleted.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Iterator, Sequence
from dataclasses import dataclass, field

import msgspec
import trio

from ...protocol import stored
from ...protocol.bounded_dict import BoundedDict
from ...protocol.envelope.cid import CHUNK_BYTES
from ...protocol.limits.shared import ID_BYTES
from ...protocol.ports.machine import Journal, Store
from ...protocol.tree import HASHED, STATE, Part, PartHashes, ShownState
from ...protocol.units import Buffer, JobId, base58

PREFIX = b"drawn/"
OPENINGS_KEPT = 32  # of slices: all jurors ask for the same ones, and each takes a pass over its part


class StoredPart(msgspec.Struct, frozen=True):
    cid: str  # none of an empty part
    hashes: PartHashes
    proof: tuple[bytes, ...]


def drawn_parts(drawn: Sequence[int], units: int) -> list[tuple[int, Part]]:
    """All that jurors may ask for, in their order: both ends of the claim, then both ends of each drawn step and of the
    last one, which they check if the result looks dead."""
    wanted = [(0, Part.BUFFERS), *((units, part) for part in STATE)]
    for unit in (*drawn, units):
        wanted += [(leaf, part) for leaf in (unit - 1, unit) if leaf for part in STATE]
        wanted += [(unit, Part.GRADIENT), (unit, Part.SIDES)]
    return list(dict.fromkeys(wanted))


@dataclass(slots=True)
class DrawnStates:
    """Of the claim with this digest. The journal names the blobs, so they outlive the process."""

    journal: Journal
    store: Store
    job: JobId
    digest: bytes
    _openings: BoundedDict[tuple[int, Part, bytes], bytes] = field(default_factory=lambda: BoundedDict(OPENINGS_KEPT))

    def has(self, leaf: int, part: Part) -> bool:
        return self._find(leaf, part) is not None

    async def save(
        self, wanted: Sequence[tuple[int, Part]], copy: Callable[[int, Part], Awaitable[ShownState]], until_ms: int
    ) -> None:
        """Store what is missing. Raises what `copy` raises, and LocalError when the disk is full."""
        for leaf, part in wanted:
            if not self.has(leaf, part):
                shown = await copy(leaf, part)
                data = shown.parts.get(part, b"")
                cid = await self.store.put(self._pieces(data), until_ms=until_ms) if len(data) else ""
                self.journal.note(self._key(leaf, part), stored.encode(StoredPart(cid, shown.hashes, shown.proof)))

    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState | None:
        """None when there is no copy. Raises RemoteError for slices that the part does not have."""
        if (found := self._find(leaf, part)) is None:
            return None
        if (blob := await self.store.view(found.cid) if found.cid else self.job) is None:
            return None
        data: Buffer = memoryview(blob)[len(self.job) :]
        if slices and part in HASHED:
            opening = self._openings.get((leaf, part, slices)) or await _open_slices(memoryview(data), slices)
            data = self._openings[leaf, part, slices] = opening
        return ShownState({part: data}, found.hashes, found.proof)

    def _key(self, leaf: int, part: Part) -> bytes:
        return PREFIX + self.job + self.digest[:8] + leaf.to_bytes(4, "big") + part.value.encode()

    def _find(self, leaf: int, part: Part) -> StoredPart | None:
        value = self.journal.get(self._key(leaf, part))
        found = _read(self.job, value) if value else None
        return found if found and (not found.cid or self.store.size(found.cid) is not None) else None

    def _pieces(self, data: Buffer) -> Iterator[bytes]:
        yield self.job
        for start in range(0, len(data), CHUNK_BYTES):
            yield bytes(data[start : start + CHUNK_BYTES])


def discard_drawn_states(journal: Journal, store: Store, job: bytes = b"", *, but: Container[JobId] = ()) -> None:
    """Those of one job, or of all jobs `but` some."""
    for key, value in list(journal.items(PREFIX + job)):
        if (owner := JobId(key[len(PREFIX) :][:ID_BYTES])) not in but:
            if cid := _read(owner, value).cid:
                store.drop(cid)
            journal.note(key, b"")


def _read(job: JobId, value: bytes) -> StoredPart:
    return stored.decode(value, StoredPart, f"the journal's record of a checkpoint of contract {base58(job)}")


async def _open_slices(data: memoryview, slices: bytes) -> bytes:
    from ...protocol.evidence.slices import open_slices  # numpy: an idle node does without it

    opening = open_slices(data, slices)
    while True:
        try:
            next(opening)
        except StopIteration as done:
            return bytes(done.value)
        await trio.lowlevel.checkpoint()
