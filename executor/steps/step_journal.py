"""Records completed steps on disk, so that training can resume from a checkpoint after a restart.

The journal is at the start of the scratch file, with one fixed-size record per step. It needs no fsync: a torn record
fails its checksum, and a checkpoint is used only if its hash matches an earlier, intact record. The shorter records of
earlier releases also fail the checksum, so those jobs start over.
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
from ..device.failures import write_failure

_FIELDS = struct.Struct("<32s32s4sQ")
_CHECKSUM = struct.Struct("<I")
_RECORD_BYTES = _FIELDS.size + _CHECKSUM.size


class StepDigest(NamedTuple):
    """The contents of a step's Merkle leaf, and the job's reference count for detecting dead steps."""

    state: bytes  # hash of the state after the step
    gradient: bytes  # hash of the step's gradient
    loss: bytes  # float32
    reference_entries: int

    @property
    def leaf(self) -> bytes:
        return step_leaf(self.state, self.gradient, self.loss)


class StepJournal:
    """The journal of an order of `units` steps. `size` is its reserved space, rounded up to whole pages."""

    def __init__(self, descriptor: int, units: int) -> None:
        self._file = descriptor
        self._units = units
        self.size = -(-journal_bytes(units) // mmap.ALLOCATIONGRANULARITY) * mmap.ALLOCATIONGRANULARITY

    def write(self, unit: int, steps: Sequence[StepDigest]) -> None:
        """Record `steps`, starting at the one-based index `unit`. Raises DiskFull or ExecutionFailed."""
        records = (fields + _CHECKSUM.pack(crc32(fields)) for fields in (_FIELDS.pack(*step) for step in steps))
        data = b"".join(records)
        written = 0
        try:
            while written < len(data):
                written += os.pwrite(self._file, data[written:], journal_bytes(unit - 1) + written)
        except OSError as error:
            raise write_failure("a checkpoint cannot be written", error) from None

    def read(self) -> list[StepDigest]:
        """Return the steps before the first missing or damaged record."""
        steps = []
        with suppress(OSError):
            data = os.pread(self._file, journal_bytes(self._units), 0)
            for offset in range(0, len(data) - _RECORD_BYTES + 1, _RECORD_BYTES):
                fields = data[offset : offset + _FIELDS.size]
                if _CHECKSUM.unpack_from(data, offset + _FIELDS.size) != (crc32(fields),):
                    break
                steps.append(StepDigest(*_FIELDS.unpack(fields)))
        return steps


def journal_bytes(units: int) -> int:
    """Return the size of `units` records."""
    return units * _RECORD_BYTES
