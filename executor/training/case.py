"""What a juror is told and what it asks for, as plain data: it travels between a node and its worker process."""

from __future__ import annotations

from dataclasses import dataclass

from msgspec import UNSET

from ...protocol.ports.compute import JudgingTask
from ...protocol.tree import Part
from ...protocol.units import Buffer


@dataclass(frozen=True, slots=True)
class ClaimUnderReview:
    """What a claim says, and what to look at."""

    root: bytes
    units: int
    result: str  # CID of the delivered weights
    fault: bool  # the claim says that the order's next unit cannot be computed
    drawn: tuple[int, ...]  # units to check; the probe is taken in the first
    delivered: Buffer = b""  # the result itself
    seed: bytes = b""  # of the draw: it names the slices that all jurors ask for
    reference_entries: int = 0  # the claim's, see `protocol/dead_steps.py`
    probe_key: bytes = b""


def case_of(task: JudgingTask, delivered: Buffer = b"") -> ClaimUnderReview:
    """The part of a task that the process needs."""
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
    slices: bytes = b""  # see `protocol/evidence/slices.py`; empty: the parts whole


@dataclass(frozen=True, slots=True)
class WantedChunks:
    """Chunks of the training data that are not here yet."""

    chunks: tuple[int, ...]
