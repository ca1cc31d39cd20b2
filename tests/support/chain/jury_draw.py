"""Draws a claim's jurors in Python, to check the program."""

from hashlib import sha256

from cyxnode.protocol.contract.accounts import Contract, JurorRegistry
from cyxnode.protocol.contract.draw import JURORS_MAX
from cyxnode.protocol.units import NodeId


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
