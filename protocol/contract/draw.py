"""Who judges a claim, and which of its steps: drawn by the hash of a slot that nobody knew when the claim was fixed.

The program draws the jurors; everybody else computes them here, to know beforehand and to check afterwards.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from hashlib import sha256

from ..limits.shared import SLOT_HASHES_MAX
from ..limits.trade import JUROR_COST_MICRO
from ..units import NodeId
from .accounts import Contract, Roll, State, Vote, Waits

JURORS_MAX = 7
JURORS_MIN = 3
DRAWS = 3  # for a claim, and as many again for an objection
STEPS_DRAWN_MAX = 256  # of a draw, doubles among them
VOTING_SHARE = 4  # of the wait for a verdict: what jurors get before and after the time for showing a claim ends
EXTENDED_TIMES = 8  # that wait, for a claim whose states are still being uploaded


def jury(seed: bytes, contract: Contract, roll: Roll) -> tuple[NodeId, ...]:
    """The jurors in the order of the draw; fewer than JURORS_MIN are none. They are the keys with the lowest lots. A
    place draws one if it was there before the noted slot and is not over, has the memory, and belongs neither to a
    party nor to anybody who carried the claim."""
    number = int.from_bytes(sha256(seed + contract.job).digest()[:8], "little")
    barred, lots = {contract.requester, contract.worker, *contract.right}, dict[NodeId, int]()
    for index, place in enumerate(roll.places[: contract.roll_length]):
        fits = place.since <= contract.noted_slot <= place.until and place.memory_mb >= contract.terms.memory_mb
        if fits and place.key not in barred:
            lot = _lot(number ^ index)
            lots[place.key] = min(lot, lots.get(place.key, lot))
    drawn = sorted(lots, key=lots.__getitem__)[:JURORS_MAX]
    return tuple(drawn) if len(drawn) >= JURORS_MIN else ()


def _lot(number: int) -> int:
    """The finaliser of MurmurHash3."""
    for factor in (0xFF51AFD7ED558CCD, 0xC4CEB9FE1A85EC53):
        number = (number ^ number >> 33) * factor % 2**64
    return number ^ number >> 33


def needed(jurors: int, draw: int, *, right: bool) -> int:
    """Signatures that decide: three for RIGHT in the first draw, else all but two, at least three."""
    return JURORS_MIN if right and draw == 1 else max(JURORS_MIN, jurors - 2)


def steps_drawn(contract: Contract) -> Iterator[int]:
    """The claim's steps to check, 1-based, in the order of the draw and each once; all jurors check the same."""
    seen = set[int]()
    for index in range(STEPS_DRAWN_MAX):
        drawn = sha256(contract.seed + contract.job + b"step" + bytes([index])).digest()
        step = int.from_bytes(drawn[:8], "little") % contract.units + 1
        if step not in seen:
            seen.add(step)
            yield step


def can_seat(contract: Contract, slot: int) -> bool:
    """Whether the noted slot is over, and its hash still known."""
    return not contract.jury and contract.noted_slot < slot <= contract.noted_slot + SLOT_HASHES_MAX


def redraw_from(contract: Contract, waits: Waits) -> int | None:
    """First slot in which whoever needs the verdict may have other jurors drawn; None when this draw is the last."""
    return overdue_from(contract, waits) if contract.draw % DRAWS else None


def overdue_from(contract: Contract, waits: Waits) -> int:
    """First slot in which a juror of the present draw that has not voted counts as absent."""
    return contract.noted_slot + waits.redraw


def shown_by(contract: Contract, waits: Waits) -> int:
    """First slot in which jurors may call an open claim withheld."""
    return contract.since + waits.verdict


def count_votes(contract: Contract, least: Vote) -> int:
    """How many jurors have cast this vote or a later one."""
    return sum(vote >= least for vote in contract.votes)


def quorum(contract: Contract) -> int:
    """Jurors that it takes to slash."""
    return needed(len(contract.jury), contract.draw, right=False)


def can_redraw(contract: Contract, waits: Waits, slot: int) -> bool:
    """Whether the program would draw other jurors now."""
    first = redraw_from(contract, waits)
    if first is None or slot < first:
        return False
    in_time = slot + waits.verdict // VOTING_SHARE <= shown_by(contract, waits)
    return contract.state is not State.CLAIMED or (in_time and count_votes(contract, Vote.JUDGING) < quorum(contract))


def candidates(contract: Contract, roll: Roll, slot: int) -> tuple[NodeId, ...]:
    """A jury that could be drawn in `slot`; empty when the pool has too few jurors for one."""
    return jury(b"", replace(contract, noted_slot=slot, roll_length=len(roll.places)), roll)


def majority(contract: Contract, waits: Waits, slot: int) -> int | None:
    """Signatures of RIGHT that approve a claim once the other jurors have had their time; None before that, and while
    any juror's vote says something else."""
    unopposed = contract.state is State.CLAIMED and not count_votes(contract, Vote.INCONCLUSIVE)
    return len(contract.jury) // 2 + 1 if unopposed and slot >= overdue_from(contract, waits) else None


def absent_places(contract: Contract, roll: Roll, waits: Waits, slot: int) -> tuple[int, ...]:
    """The numbers of the registrations that may be evicted because of this claim."""
    owed = contract.state is State.CLAIMED and contract.terms.fee >= JUROR_COST_MICRO
    absent = {juror for juror in contract.jury if contract.vote_of(juror) is Vote.NONE}
    return tuple(
        number
        for number, place in enumerate(roll.places[: contract.roll_length])
        if place.key in absent and place.memory_mb and place.since <= contract.noted_slot
    ) if owed and slot >= overdue_from(contract, waits) else ()  # fmt: skip
