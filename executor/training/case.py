"""What a juror is told and what it asks for, as plain data: it travels between a node and its worker process."""

from __future__ import annotations

from dataclasses import dataclass

from ...protocol.tree import Part
from ...protocol.units import Buffer


@dataclass(frozen=True, slots=True)
class Case:
    """What a claim says, and what to look at."""

    root: bytes
    units: int
    result: str  # CID of the delivered weights
    fault: bool  # the claim says that the order's next unit cannot be computed
    drawn: tuple[int, ...]  # units in the order of the draw
    count: int  # so many of them are to be judged
    objected: int  # the unit that an objection names; 0 without one
    delivered: Buffer = b""  # the result itself
    seed: bytes = b""  # the contract's: it names the slices that all jurors ask for
    reference_entries: int = 0  # the claim's, see `protocol/dead_steps.py`


@dataclass(frozen=True, slots=True)
class Wanted:
    """Parts of a state that the juror asks for."""

    leaf: int
    parts: tuple[Part, ...]
    slices: bytes = b""  # see `protocol/evidence/slices.py`; empty: the parts whole


@dataclass(frozen=True, slots=True)
class WantedChunks:
    """Chunks of the training data that are not here yet."""

    chunks: tuple[int, ...]
