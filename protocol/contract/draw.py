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


def jury(slot_hash: bytes, contract: Contract, registry: JurorRegistry) -> tuple[NodeId, ...]:
    """Return the jury of the open claim: the eligible keys with the lowest random scores, in that order.

    The result is empty if there are fewer than the contract's minimum.
    """
    claim = contract.claim
    terms = contract.terms
    scores = dict[NodeId, int]()
    assert claim is not None
    number = int.from_bytes(sha256(slot_hash + contract.job).digest()[:8], "little")
    for index, entry in enumerate(registry.places[: claim.roll_length]):
        is_eligible = entry.since < claim.slot <= entry.until and entry.memory_mb >= terms.memory_mb
        if (is_eligible or index in claim.reserved) and entry.key not in (contract.requester, contract.worker):
            score = _mix(number ^ index)
            scores[entry.key] = min(score, scores.get(entry.key, score))
    jurors = sorted(scores, key=scores.__getitem__)[:JURORS_MAX]
    return tuple(jurors) if len(jurors) >= terms.min_jury else ()


def _mix(number: int) -> int:
    """Mix the bits of a number with the finaliser of MurmurHash3."""
    for factor in (0xFF51AFD7ED558CCD, 0xC4CEB9FE1A85EC53):
        number = (number ^ number >> 33) * factor % 2**64
    return number ^ number >> 33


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
