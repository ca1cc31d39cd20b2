"""The size of a claim's jury, and the units that it checks.

The program draws the jurors, by the hash of a slot that nobody knew at the claim.
"""

from __future__ import annotations

from hashlib import sha256

from ..limits.shared import SLOT_HASHES_MAX
from ..limits.trade import STEPS_CHECKED
from ..units import JobId, NodeId
from .accounts import JurorRegistry, OpenClaim

JURORS_MAX = 7
JURORS_MIN = 3  # minimum jury size, unless the buyer signs a different one
SIGNERS_MAX = JURORS_MAX // 2 + 1
_DRAWS_MAX = 256  # attempts to draw distinct units


def majority(jurors: int) -> int:
    """Return the smallest number that is more than half of `jurors`."""
    return jurors // 2 + 1


def approvals_needed(jurors: int, quorum: int) -> int:
    """Return the approvals that pay a claim: a majority of its jury, or the smaller `quorum` of an older contract."""
    return min(majority(jurors), quorum or SIGNERS_MAX)


def min_online_drawn(online: int, registered: int) -> int:
    """Return how many online jurors a jury has in the worst case."""
    return online - max(0, registered - JURORS_MAX)


def capable_jurors(registry: JurorRegistry, slot: int, memory_mb: int, *parties: NodeId) -> set[NodeId]:
    """Return the keys that can be drawn for a claim made in `slot`."""
    eligible_keys = {
        entry.key for entry in registry.places if entry.since < slot <= entry.until and entry.memory_mb >= memory_mb
    }
    return eligible_keys.difference(parties)


def drawn_units(seed: bytes, job: JobId, units: int, count: int = STEPS_CHECKED) -> tuple[int, ...]:
    """Draw up to `count` distinct units of a claim. They are numbered from 1 and returned in the order drawn."""
    selection = dict[int, None]()
    for index in range(_DRAWS_MAX):
        if len(selection) == min(count, units):
            break
        digest = sha256(seed + job + b"step" + bytes([index])).digest()
        selection[int.from_bytes(digest[:8], "little") % units + 1] = None
    return tuple(selection)


def can_seat(claim: OpenClaim, slot: int) -> bool:
    """Return whether the claim's slot is over, and Solana still knows its hash."""
    return not claim.jury and claim.slot < slot <= claim.slot + SLOT_HASHES_MAX
