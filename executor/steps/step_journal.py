"""The steps of a training on disk, so that it can go on from a checkpoint after a restart.

They lie at the start of the scratch file, one fixed record for each step. Nothing is synced: a record that a power cut
has torn fails its checksum, and a checkpoint counts only if it hashes to one of the states before that. The shorter
records of earlier releases fail it too, so their trainings start over.
"""

from __future__ import annotations

import mmap
import os
import struct
from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple
from zlib import crc32

from ...protocol.tree import step_leaf

_FIELDS = struct.Struct("<32s32s4sQ")
_CHECKSUM = struct.Struct("<I")
_RECORD_BYTES = _FIELDS.size + _CHECKSUM.size


class StepDigest(NamedTuple):
    """What the leaf of a step covers, and the job's reference for dead steps."""

    state: bytes  # the hash of the state after it
    gradient: bytes  # the hash of its gradient
    loss: bytes  # float32
    reference_entries: int

    @property
    def leaf(self) -> bytes:
        return step_leaf(self.state, self.gradient, self.loss)


class StepJournal:
    """For an order of `units` steps. `size` is the room that it takes, in whole pages."""

    def __init__(self, descriptor: int, units: int) -> None:
        self._file = descriptor
        self._units = units
        self.size = -(-journal_bytes(units) // mmap.ALLOCATIONGRANULARITY) * mmap.ALLOCATIONGRANULARITY

    def write(self, unit: int, steps: Sequence[StepDigest]) -> None:
        """Record the units from this one on, counted from 1. A full disk only shortens what a restart finds."""
        records = (fields + _CHECKSUM.pack(crc32(fields)) for fields in (_FIELDS.pack(*step) for step in steps))
        with suppress(OSError):
            os.pwrite(self._file, b"".join(records), journal_bytes(unit - 1))

    def read(self) -> list[StepDigest]:
        """The steps up to the first record that is missing or damaged."""
        steps = []
        with suppress(OSError):
            data = os.pread(self._file, journal_bytes(self._units), 0)
            for at in range(0, len(data) - _RECORD_BYTES + 1, _RECORD_BYTES):
                fields = data[at : at + _FIELDS.size]
                if _CHECKSUM.unpack_from(data, at + _FIELDS.size) != (crc32(fields),):
                    break
                steps.append(StepDigest(*_FIELDS.unpack(fields)))
        return steps


def journal_bytes(units: int) -> int:
    """What the records of so many units take."""
    return units * _RECORD_BYTES
