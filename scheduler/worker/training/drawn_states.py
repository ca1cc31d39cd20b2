"""Copies the states that jurors will request into the blob store, so that serving them needs no device.

All jurors check the same steps. Once the copies exist, the device can compute the next instalment or even fail. Each
blob is prefixed with the job's id, so no other blob shares its CID and it is safe to delete.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Iterator, Sequence
from dataclasses import dataclass, field

import msgspec
import trio

from ....protocol import stored
from ....protocol.bounded_dict import BoundedDict
from ....protocol.envelope.cid import CHUNK_BYTES
from ....protocol.limits.data import INDEFINITELY_MS
from ....protocol.limits.shared import ID_BYTES
from ....protocol.ports.machine import Journal, Store
from ....protocol.tree import HASHED, STATE, Part, PartHashes, ShownState
from ....protocol.units import Buffer, JobId, base58

PREFIX = b"drawn/"
OPENINGS_KEPT = 32
"""The number of cached slice proofs. All jurors request the same slices, and each proof needs a pass over its part."""


class StoredPart(msgspec.Struct, frozen=True):
    cid: str  # Empty if the part has no data.
    hashes: PartHashes
    proof: tuple[bytes, ...]


def drawn_parts(drawn: Sequence[int], units: int) -> list[tuple[int, Part]]:
    """Return every (leaf, part) that jurors may request, in the order of their requests.

    These are the claim's first and last state, and the states before and after each sampled step. The last step is
    included too, because jurors check it if the model appears to have stopped learning.
    """
    parts = [(0, Part.BUFFERS), *((units, part) for part in STATE)]
    for unit in (*drawn, units):
        parts += [(leaf, part) for leaf in (unit - 1, unit) if leaf for part in STATE]
        parts += [(unit, Part.GRADIENT), (unit, Part.SIDES)]
    return list(dict.fromkeys(parts))


@dataclass(slots=True)
class DrawnStates:
    """The stored states of the claim with `digest`. They are indexed in the journal, so they survive a restart."""

    journal: Journal
    store: Store
    job: JobId
    digest: bytes
    _openings: BoundedDict[tuple[int, Part, bytes], bytes] = field(default_factory=lambda: BoundedDict(OPENINGS_KEPT))

    def has(self, leaf: int, part: Part) -> bool:
        return self._find(leaf, part) is not None

    async def save(
        self, parts: Sequence[tuple[int, Part]], copy: Callable[[int, Part], Awaitable[ShownState]], until_ms: int
    ) -> None:
        """Store the parts that are not stored yet. Errors of `copy` propagate, and a full disk raises LocalError."""
        for leaf, part in parts:
            if not self.has(leaf, part):
                state = await copy(leaf, part)
                data = state.parts.get(part, b"")
                cid = await self.store.put(self._pieces(data), until_ms=until_ms) if len(data) else ""
                self.journal.note(self._key(leaf, part), stored.encode(StoredPart(cid, state.hashes, state.proof)))
                self.store.keep(cid, INDEFINITELY_MS)  # `discard_drawn_states` can find it from now on.

    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState | None:
        """Return a stored part or its slices, or None if there is no copy. Raise RemoteError for invalid slices."""
        if (stored_part := self._find(leaf, part)) is None:
            return None
        blob = await self.store.view(stored_part.cid) if stored_part.cid else self.job
        if blob is None:
            return None
        data: Buffer = memoryview(blob)[len(self.job) :]
        if slices and part in HASHED:
            opening = self._openings.get((leaf, part, slices)) or await _open_slices(memoryview(data), slices)
            data = self._openings[leaf, part, slices] = opening
        return ShownState({part: data}, stored_part.hashes, stored_part.proof)

    def _key(self, leaf: int, part: Part) -> bytes:
        return PREFIX + self.job + self.digest[:8] + leaf.to_bytes(4, "big") + part.value.encode()

    def _find(self, leaf: int, part: Part) -> StoredPart | None:
        value = self.journal.get(self._key(leaf, part))
        stored_part = _read(self.job, value) if value else None
        return (
            stored_part
            if stored_part and (not stored_part.cid or self.store.size(stored_part.cid) is not None)
            else None
        )

    def _pieces(self, data: Buffer) -> Iterator[bytes]:
        yield self.job
        for start in range(0, len(data), CHUNK_BYTES):
            yield bytes(data[start : start + CHUNK_BYTES])


def discard_drawn_states(journal: Journal, store: Store, job: bytes = b"", *, but: Container[JobId] = ()) -> None:
    """Delete the stored states of one job, or by default of all jobs except those in `but`."""
    for key, value in list(journal.items(PREFIX + job)):
        if (owner := JobId(key[len(PREFIX) :][:ID_BYTES])) not in but:
            if cid := _read(owner, value).cid:
                store.drop(cid)
            journal.note(key, b"")


def _read(job: JobId, value: bytes) -> StoredPart:
    return stored.decode(value, StoredPart, f"the journal's record of a checkpoint of contract {base58(job)}")


async def _open_slices(data: memoryview, slices: bytes) -> bytes:
    from ....protocol.evidence.slices import open_slices  # Imported late, since it loads numpy.

    opening = open_slices(data, slices)
    while True:
        try:
            next(opening)
        except StopIteration as done:
            return bytes(done.value)
        await trio.lowlevel.checkpoint()
