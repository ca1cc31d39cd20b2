"""The verification data that a juror's node exchanges with its sandboxed worker process."""

from __future__ import annotations

from dataclasses import dataclass

from msgspec import UNSET

from ...protocol.ports.compute import JudgingTask
from ...protocol.tree import Part
from ...protocol.units import Buffer


@dataclass(frozen=True, slots=True)
class ClaimUnderReview:
    """A claim, together with the units that the juror must check."""

    root: bytes
    units: int
    result: str  # CID of the delivered weights
    fault: bool  # the claim says that the order's next unit cannot be computed
    drawn: tuple[int, ...]  # units to check; the probe is taken in the first
    delivered: Buffer = b""  # the result itself
    seed: bytes = b""  # seed of the jury selection, which determines the slices that all jurors request
    reference_entries: int = 0  # as claimed; see `protocol/dead_steps.py`
    probe_key: bytes = b""


def case_of(task: JudgingTask, delivered: Buffer = b"") -> ClaimUnderReview:
    """Extract the fields of `task` that the sandboxed process needs."""
    claim = task.claim
    fault = claim.fault is not UNSET
    reference = claim.reference_entries or 0
    return ClaimUnderReview(
        claim.root, claim.units, claim.result, fault, task.drawn, delivered, task.seed, reference, task.probe_key
    )


@dataclass(frozen=True, slots=True)
class StateRequest:
    """Parts of a state that the juror asks for."""

    leaf: int
    parts: tuple[Part, ...]
    slices: bytes = b""  # see `protocol/evidence/slices.py`; empty to request whole parts


@dataclass(frozen=True, slots=True)
class WantedChunks:
    """A request for chunks of the training data that have not been fetched yet."""

    chunks: tuple[int, ...]
