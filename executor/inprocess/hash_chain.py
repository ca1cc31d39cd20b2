"""A training job without arithmetic: each state is the hash of the one before it, with real trees and proofs.

This is what simulated workers compute and simulated jurors check. `simulated.py` adds the time that both take.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256, shake_256

from msgspec import UNSET

from ...protocol.envelope import codec
from ...protocol.limits.shared import SPEC_MAX_BYTES
from ...protocol.order import TrainOrder
from ...protocol.ports.compute import (
    ClaimStatus,
    Finding,
    JudgingTask,
    Order,
    RevealState,
)
from ...protocol.probe import PROBE_BINS
from ...protocol.tree import LOSS_BYTES, STATE, Part, PartHashes, ShownState, part_hash
from ...protocol.units import Buffer
from ..data.mapped import bytes_of

STATE_SIZES = 256, 16, 0, 4
STATE_BYTES = sum(STATE_SIZES)
_LOST = bytes(32)
"""Weights that no step changes any more: every step from there is right, and dead."""
_BROKEN = b"broken in unit "


@dataclass(frozen=True, slots=True)
class Misbehavior:
    """What a worker does wrong, in each instalment: units count from the instalment's start. Its states before and
    after a false unit are as they should be."""

    false_units: frozenset[int] = frozenset()
    false_share: float = 0.0  # of all units, others in each order
    jumps: bool = False  # the first unit leads to a state in which all others are right, and dead
    costs: float = 1.0  # the share of the time that is left to spend
    quits: int = 0  # units after which it claims what it has, and leaves the rest to others; 0: none
    hides: Callable[[int], bool] = lambda leaf: False
    other_result: bool = False
    faulty_hardware: bool = False  # the false units are not on purpose, so the worker's recheck finds them

    def next_to(self, weights: bytes, order: bytes, unit: int) -> bytes:
        """What the worker says that a unit leads to."""
        if self.jumps:
            return _LOST
        lot = int.from_bytes(sha256(order + unit.to_bytes(4, "big")).digest()[:4], "big") if self.false_share else 0
        if unit in self.false_units or lot < self.false_share * 2**32:
            return sha256(weights + b"lie").digest()
        return next_weights(weights)


HONEST = Misbehavior()


def next_weights(weights: bytes) -> bytes:
    """What a unit really leads to."""
    return weights if weights == _LOST else sha256(weights).digest()


def states(order: bytes, units: int, lies: Misbehavior = HONEST, first: bytes = b"") -> list[bytes]:
    """The weights at each leaf, 32 bytes. They begin with `first` where the order goes on from an earlier one."""
    found = [first or sha256(order).digest()]
    for unit in range(1, units + 1):
        found.append(lies.next_to(found[-1], order, unit))
    return found


def validation_at(step: int) -> int:
    """The validation loss after a step, scale 10^6."""
    return int.from_bytes(sha256(step.to_bytes(4, "big")).digest()[:2], "big")


def parts_of(weights: bytes) -> dict[Part, bytes]:
    """A whole state, of STATE_BYTES in all."""
    return {Part.WEIGHTS: weights * 8, Part.MOMENTS: weights[:16], Part.SQUARES: b"", Part.BUFFERS: weights[16:20]}


def gradient_at(weights: bytes) -> bytes:
    """Of the unit that begins with these weights."""
    return (_LOST if weights == _LOST else sha256(weights + b"gradient").digest()) * 8


def probe_at(weights: bytes, key: bytes) -> bytes:
    """Of the unit that begins with these weights."""
    return struct.pack(f"<{PROBE_BINS}f", *(byte - 127.5 for byte in shake_256(weights + key).digest(PROBE_BINS)))


def hashes_of(weights: bytes, before: bytes = b"") -> PartHashes:
    """Of a whole state, and of the unit that led there from the weights `before`."""
    parts = parts_of(weights)
    step = (part_hash(gradient_at(before)), bytes(LOSS_BYTES)) if before else ()
    return PartHashes(*(part_hash(parts[part]) for part in STATE), *step)


def broken_data(unit: int) -> bytes:
    """Training data with which nobody can compute this unit, counted from the job's start."""
    return _BROKEN + str(unit).encode()


def broken_unit(order: Order) -> int:
    """Counted from the order's start; below 1 if there is none."""
    spec = spec_of(order)
    data = bytes(bytes_of(order.blobs.get(spec.train, b"")))
    return int(data.removeprefix(_BROKEN)) - spec.first_step if data.startswith(_BROKEN) else 0


def first_weights_of(order: Order) -> bytes:
    spec = spec_of(order)
    state = bytes(bytes_of(order.blobs.get(spec.first_state, b""))) if spec.first_step else b""
    return state[:32] if len(state) >= 32 else sha256(order.encoded).digest()


def spec_of(order: Order) -> TrainOrder:
    return codec.decode(order.encoded, TrainOrder, max_bytes=SPEC_MAX_BYTES)


class _Refused(Exception):
    """A juror's status and reason for a claim that it does not approve."""


async def _fetch(show: RevealState, leaf: int, *parts: Part) -> ShownState:
    if (shown := await show(leaf, parts)) is None:
        raise _Refused(ClaimStatus.UNAVAILABLE, f"the checkpoint of leaf {leaf} was not provided")
    return shown


async def _check_unit(order: Order, unit: int, show: RevealState) -> bytes:
    """Raises _Refused unless this unit is right, and was work. Returns the weights before it."""
    before = first_weights_of(order)
    if unit > 1:
        before = bytes((await _fetch(show, unit - 1, Part.WEIGHTS)).parts[Part.WEIGHTS][:32])
    after = await _fetch(show, unit, Part.WEIGHTS, Part.GRADIENT)
    weights = bytes(after.parts[Part.WEIGHTS])
    gradient = bytes(after.parts[Part.GRADIENT])
    if gradient != gradient_at(before) or next_weights(before) != weights[:32]:
        raise _Refused(ClaimStatus.INVALID, f"unit {unit} is invalid")
    if not any(gradient) and spec_of(order).reference_entries != 0:
        raise _Refused(ClaimStatus.INVALID, f"unit {unit} is dead")
    return before


async def _check_claim(order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> bytes:
    """Raises _Refused. Returns the probe."""
    claim = task.claim
    if (await _fetch(show, 0, Part.BUFFERS)).hashes != hashes_of(first_weights_of(order)):
        raise _Refused(ClaimStatus.INVALID, "it started from a different checkpoint")
    before = [await _check_unit(order, unit, show) for unit in task.drawn]
    if claim.fault is not UNSET and broken_unit(order) != claim.units + 1:
        raise _Refused(ClaimStatus.INVALID, "the order does not fail at this unit")
    last = bytes((await _fetch(show, claim.units, Part.WEIGHTS)).parts[Part.WEIGHTS])
    if last != result:
        raise _Refused(ClaimStatus.INVALID, "the result does not match the final checkpoint")
    if last[:32] == _LOST:
        await _check_unit(order, claim.units, show)
    return probe_at(before[0], task.probe_key)


async def judge_claim(order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
    """What an honest juror finds."""
    try:
        probe = await _check_claim(order, task, result, show)
    except _Refused as refused:
        return Finding(*refused.args)
    return Finding(ClaimStatus.VALID, probe=probe, state_sizes=STATE_SIZES)
