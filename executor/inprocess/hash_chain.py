"""A training job without arithmetic: each state is the hash of the one before it, with real trees and proofs.

This is what simulated workers compute and simulated jurors check. `simulated.py` adds the time that both take.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from dataclasses import dataclass
from hashlib import sha256, shake_256

from msgspec import UNSET, structs

from ...protocol.envelope import codec
from ...protocol.limits.shared import SPEC_MAX_BYTES
from ...protocol.order import TrainOrder, encode_order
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
_DEAD_WEIGHTS = bytes(32)
"""A fixed point of the chain. Every step from these weights is computed correctly, but dead."""
_BROKEN = b"broken in unit "


@dataclass(frozen=True, slots=True)
class Misbehavior:
    """The ways in which a simulated worker cheats.

    Units count from the start of each instalment, and the units around a faked one are computed correctly.
    """

    false_units: frozenset[int] = frozenset()
    false_share: float = 0.0  # fraction of units to fake, chosen differently for each order
    jumps: bool = False  # the first unit jumps to a state from which all others are correct but dead
    costs: float = 1.0  # fraction of an honest worker's time that this one spends
    quits: int = 0  # abandons the job and claims after this many units; 0 for never
    hides: Callable[[int], bool] = lambda leaf: False
    other_result: bool = False
    faulty_hardware: bool = False  # the wrong units are accidental, so the worker's own recheck finds them

    def next_to(self, weights: bytes, order: bytes, unit: int) -> bytes:
        """Return the weights that this worker claims after `unit`."""
        if self.jumps:
            return _DEAD_WEIGHTS
        random_value = (
            int.from_bytes(sha256(order + unit.to_bytes(4, "big")).digest()[:4], "big") if self.false_share else 0
        )
        if unit in self.false_units or random_value < self.false_share * 2**32:
            return sha256(weights + b"lie").digest()
        return next_weights(weights)


HONEST = Misbehavior()


def next_weights(weights: bytes) -> bytes:
    """Return the correct weights after one unit."""
    return weights if weights == _DEAD_WEIGHTS else sha256(weights).digest()


def states(order: bytes, units: int, misbehavior: Misbehavior = HONEST, first: bytes = b"") -> list[bytes]:
    """Return the 32-byte weights at each leaf. `first` gives the initial weights of a resumed job."""
    chain = [first or _untrained_weights(order)]
    for unit in range(1, units + 1):
        chain.append(misbehavior.next_to(chain[-1], order, unit))
    return chain


def validation_at(step: int) -> int:
    """Return a pseudo-random validation loss for `step`, in millionths."""
    return int.from_bytes(sha256(step.to_bytes(4, "big")).digest()[:2], "big")


def parts_of(weights: bytes) -> dict[Part, bytes]:
    """Expand weights into a whole training state of STATE_BYTES bytes."""
    return {Part.WEIGHTS: weights * 8, Part.MOMENTS: weights[:16], Part.SQUARES: b"", Part.BUFFERS: weights[16:20]}


def gradient_at(weights: bytes) -> bytes:
    """Return the gradient of the unit that starts from `weights`."""
    return (_DEAD_WEIGHTS if weights == _DEAD_WEIGHTS else sha256(weights + b"gradient").digest()) * 8


def probe_at(weights: bytes, key: bytes) -> bytes:
    """Return the probe for `key` of the unit that starts from `weights`."""
    return struct.pack(f"<{PROBE_BINS}f", *(byte - 127.5 for byte in shake_256(weights + key).digest(PROBE_BINS)))


def hashes_of(weights: bytes, before: bytes = b"", *, is_plain: bool = False) -> PartHashes:
    """Return the hashes of a state, and of the step that led to it from the weights `before`, if given.

    The plain mode changes the last bit of each loss, which gives another root and is within a juror's tolerance.
    """
    parts = parts_of(weights)
    step = (part_hash(gradient_at(before)), int(is_plain).to_bytes(LOSS_BYTES, "little")) if before else ()
    return PartHashes(*(part_hash(parts[part]) for part in STATE), *step)


def broken_data(unit: int) -> bytes:
    """Return training data that makes `unit`, counted from the job's start, fail on every machine."""
    return _BROKEN + str(unit).encode()


def broken_unit(order: Order) -> int:
    """Return the failing unit, counted from this order's start, or a value below 1 if there is none."""
    spec = spec_of(order)
    data = bytes(bytes_of(order.blobs.get(spec.train, b"")))
    return int(data.removeprefix(_BROKEN)) - spec.first_step if data.startswith(_BROKEN) else 0


def first_weights_of(order: Order) -> bytes:
    spec = spec_of(order)
    state = bytes(bytes_of(order.blobs.get(spec.first_state, b""))) if spec.first_step else b""
    return state[:32] if len(state) >= 32 else _untrained_weights(order.encoded)


def _untrained_weights(encoded: bytes) -> bytes:
    """Derive weights from an order. As in real training, what decides its end does not change them."""
    order = codec.decode(encoded, TrainOrder, max_bytes=SPEC_MAX_BYTES)
    return sha256(encode_order(structs.replace(order, reference_entries=UNSET, patience=UNSET, plateau=UNSET))).digest()


def spec_of(order: Order) -> TrainOrder:
    return codec.decode(order.encoded, TrainOrder, max_bytes=SPEC_MAX_BYTES)


class _Refused(Exception):
    """Raised with the status and the reason when a juror does not approve a claim."""


async def _fetch(show: RevealState, leaf: int, *parts: Part) -> ShownState:
    if (state := await show(leaf, parts)) is None:
        raise _Refused(ClaimStatus.UNAVAILABLE, f"the checkpoint of leaf {leaf} was not provided")
    return state


async def _check_unit(order: Order, unit: int, show: RevealState) -> bytes:
    """Return the weights before `unit`. Raises _Refused if the unit is wrong or dead."""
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
    """Verify a claim and return its probe. Raises _Refused if it cannot be approved."""
    claim = task.claim
    if (await _fetch(show, 0, Part.BUFFERS)).hashes != hashes_of(first_weights_of(order)):
        raise _Refused(ClaimStatus.INVALID, "it started from a different checkpoint")
    before = [await _check_unit(order, unit, show) for unit in task.drawn]
    if claim.fault is not UNSET and broken_unit(order) != claim.units + 1:
        raise _Refused(ClaimStatus.INVALID, "the order does not fail at this unit")
    last = bytes((await _fetch(show, claim.units, Part.WEIGHTS)).parts[Part.WEIGHTS])
    if last != result:
        raise _Refused(ClaimStatus.INVALID, "the result does not match the final checkpoint")
    if last[:32] == _DEAD_WEIGHTS:
        await _check_unit(order, claim.units, show)
    return probe_at(before[0], task.probe_key)


async def judge_claim(order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
    """Verify a claim as an honest juror does."""
    try:
        probe = await _check_claim(order, task, result, show)
    except _Refused as refusal:
        return Finding(*refusal.args)
    return Finding(ClaimStatus.VALID, probe=probe, state_sizes=STATE_SIZES)
