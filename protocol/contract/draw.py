"""Draws a claim's jurors and the units that they check, by the hash of a slot that nobody knew at the claim.

The program draws the jurors. Everybody else computes them here, to check the program.
"""

from __future__ import annotations

from hashlib import sha256

from ..limits.shared import SLOT_HASHES_MAX
from ..limits.trade import STEPS_CHECKED
from ..units import JobId, NodeId
from .accounts import Contract, JurorRegistry, OpenClaim

JURORS_MAX = 7
JURORS_MIN = 3  # the least jury, unless the buyer signs another
SIGNERS_MAX = JURORS_MAX // 2 + 1
_DRAWS_MAX = 256  # for the units, repeated ones among them


def majority(jurors: int) -> int:
    """More than half of them."""
    return jurors // 2 + 1


def approvals_needed(jurors: int, quorum: int) -> int:
    """The approvals that pay a claim: a majority of its jury, unless the buyer has signed a smaller `quorum`."""
    return min(majority(jurors), quorum or SIGNERS_MAX)


def surely_drawn(online: int, registered: int) -> int:
    """The fewest of the online jurors that a jury can have."""
    return online - max(0, registered - JURORS_MAX)


def capable_jurors(roll: JurorRegistry, slot: int, memory_mb: int, *parties: NodeId) -> set[NodeId]:
    """The keys that can be drawn for a claim made in `slot`."""
    fitting = {one.key for one in roll.places if one.since < slot <= one.until and one.memory_mb >= memory_mb}
    return fitting.difference(parties)


def jury(slot_hash: bytes, contract: Contract, roll: JurorRegistry) -> tuple[NodeId, ...]:
    """The jurors of the open claim: the capable keys with the lowest lots, in that order. Empty if they are fewer than
    the least jury."""
    claim = contract.claim
    terms = contract.terms
    lots = dict[NodeId, int]()
    assert claim is not None
    number = int.from_bytes(sha256(slot_hash + contract.job).digest()[:8], "little")
    for index, place in enumerate(roll.places[: claim.roll_length]):
        fits = place.since < claim.slot <= place.until and place.memory_mb >= terms.memory_mb
        if fits and place.key not in (contract.requester, contract.worker):
            lot = _lot(number ^ index)
            lots[place.key] = min(lot, lots.get(place.key, lot))
    drawn = sorted(lots, key=lots.__getitem__)[:JURORS_MAX]
    return tuple(drawn) if len(drawn) >= terms.min_jury else ()


def _lot(number: int) -> int:
    """The finaliser of MurmurHash3."""
    for factor in (0xFF51AFD7ED558CCD, 0xC4CEB9FE1A85EC53):
        number = (number ^ number >> 33) * factor % 2**64
    return number ^ number >> 33


def drawn_units(seed: bytes, job: JobId, units: int, count: int = STEPS_CHECKED) -> tuple[int, ...]:
    """`count` different ones of a claim's `units`, numbered from 1, in the order of the draw. Fewer if it has fewer."""
    drawn = dict[int, None]()
    for index in range(_DRAWS_MAX):
        if len(drawn) == min(count, units):
            break
        lot = sha256(seed + job + b"step" + bytes([index])).digest()
        drawn[int.from_bytes(lot[:8], "little") % units + 1] = None
    return tuple(drawn)


def can_seat(claim: OpenClaim, slot: int) -> bool:
    """Whether the claim's slot is over, and Solana still knows its hash."""
    return not claim.jury and claim.slot < slot <= claim.slot + SLOT_HASHES_MAX
