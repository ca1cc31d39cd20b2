"""Copies of the states that jurors will ask for, in the blob store: showing them needs no device and no replay.

The draw names the steps, and all jurors check the same ones. So once these copies are complete, a GPU may fail for
good, or the node restart on other hardware, and the claim is still approved. Each blob begins with the job's id: no
other blob has its CID, so it can be deleted.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container, Iterator
from dataclasses import dataclass
from itertools import islice

import msgspec
import trio

from ...protocol import stored
from ...protocol.contract.accounts import Contract
from ...protocol.contract.draw import steps_drawn
from ...protocol.envelope.cid import CHUNK_BYTES
from ...protocol.limits.shared import ID_BYTES
from ...protocol.limits.trade import STEPS_CHECKED
from ...protocol.tree import HASHED, STATE, Part, PartHashes, ShownState
from ...protocol.units import Buffer, JobId, base58
from ..deal.office import Office

PREFIX = b"drawn/"


class StoredPart(msgspec.Struct, frozen=True):
    cid: str  # none of an empty part
    hashes: PartHashes
    proof: tuple[bytes, ...]


def drawn_parts(contract: Contract) -> list[tuple[int, Part]]:
    """Leaves and parts, in the order in which jurors ask: both ends of the claim, then both ends of each drawn step.
    A training that ends with a fault may end in a dead state, and then jurors check its last step too."""
    wanted = [(0, Part.BUFFERS), *((contract.units, part) for part in STATE)]
    for unit in (*islice(steps_drawn(contract), STEPS_CHECKED), *([contract.units] if contract.fault else [])):
        wanted += [(leaf, part) for leaf in (unit - 1, unit) for part in STATE]
        wanted += [(unit, Part.GRADIENT), (unit, Part.SIDES)]
    return list(dict.fromkeys(wanted))


@dataclass(slots=True)
class DrawnStates:
    """Of one claim. The journal names the blobs, so they outlive the process."""

    office: Office
    job: JobId

    def _key(self, leaf: int, part: Part) -> bytes:
        return PREFIX + self.job + leaf.to_bytes(4, "big") + part.value.encode()

    def _read(self, value: bytes) -> StoredPart:
        return stored.decode(value, StoredPart, f"the journal's record of a checkpoint of contract {base58(self.job)}")

    def _find(self, leaf: int, part: Part) -> StoredPart | None:
        value = self.office.party.journal.get(self._key(leaf, part))
        found = self._read(value) if value else None
        return found if found and (not found.cid or self.office.data.store.size(found.cid) is not None) else None

    def missing(self, contract: Contract) -> list[tuple[int, Part]]:
        return [(leaf, part) for leaf, part in drawn_parts(contract) if self._find(leaf, part) is None]

    async def save(self, contract: Contract, copy: Callable[[int, Part], Awaitable[ShownState | None]]) -> None:
        """Store what is missing. Raises ExecutionFailed when the device fails, and LocalError when the disk is full."""
        store, until_ms = self.office.data.store, self.office.kept_until_ms()
        for leaf, part in self.missing(contract):
            if (shown := await copy(leaf, part)) is None:
                return
            data = shown.parts.get(part, b"")
            cid = await store.put(self._pieces(data), until_ms=until_ms) if len(data) else ""
            record = StoredPart(cid, shown.hashes, shown.proof)
            self.office.party.journal.put(self._key(leaf, part), stored.encode(record))

    def _pieces(self, data: Buffer) -> Iterator[bytes]:
        yield self.job
        for start in range(0, len(data), CHUNK_BYTES):
            yield bytes(data[start : start + CHUNK_BYTES])

    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState | None:
        """None when there is no copy. Raises RemoteError for slices that the part does not have."""
        if (found := self._find(leaf, part)) is None:
            return None
        blob = await self.office.data.store.view(found.cid) if found.cid else self.job
        if blob is None:
            return None
        data = memoryview(blob)[len(self.job) :]
        opened = await _open_slices(data, slices) if slices and part in HASHED else data
        return ShownState({part: opened}, found.hashes, found.proof)

    def discard(self) -> None:
        """Nobody will ask for them any more."""
        for key, value in list(self.office.party.journal.items(PREFIX + self.job)):
            if cid := self._read(value).cid:
                self.office.data.store.drop(cid)
            self.office.party.journal.note(key, b"")


def discard_drawn_states(office: Office, *, but: Container[JobId]) -> None:
    """Of contracts that ended while the node was down."""
    for job in {JobId(key[len(PREFIX) :][:ID_BYTES]) for key, _ in office.party.journal.items(PREFIX)}:
        if job not in but:
            DrawnStates(office, job).discard()


async def _open_slices(data: memoryview, slices: bytes) -> bytes:
    from ...protocol.evidence.slices import open_slices  # numpy: an idle node does without it

    opening = open_slices(data, slices)
    while True:
        try:
            next(opening)
        except StopIteration as done:
            return bytes(done.value)
        await trio.lowlevel.checkpoint()
