"""Keeps an instalment's result in its checkpoint file, so that a later session need not compute it again."""

from __future__ import annotations

import os
import struct
import time
from contextlib import suppress
from dataclasses import dataclass, field

from ...protocol.tree import part_hash
from ..steps.restart_checkpoints import INTERVAL_MAX_S, INTERVAL_MIN_S, WRITE_BYTES_PER_S

_HEADER = struct.Struct("<QQ32s")  # batches, bytes of the result, and its hash


@dataclass(slots=True)
class SavedOutputs:
    """Stores a result in the open `file`. Nothing is stored without a file, or if it would exceed `bytes_max`."""

    file: int | None
    bytes_max: int
    _written_s: float = field(default_factory=time.monotonic)

    def is_due(self, result_bytes: int) -> bool:
        """Return whether to store an unfinished result, so that a killed process loses little."""
        interval_s = min(max(INTERVAL_MIN_S, result_bytes / WRITE_BYTES_PER_S), INTERVAL_MAX_S)
        return time.monotonic() - self._written_s >= interval_s

    def write(self, batches: int, result: bytes) -> None:
        """Store the result of the job's first `batches` batches."""
        self._written_s = time.monotonic()
        if self.file is None or not os.fstat(self.file).st_nlink or _HEADER.size + len(result) > self.bytes_max:
            return
        with suppress(OSError), open(self.file, "wb", closefd=False) as file:  # `read` detects a truncated write
            file.seek(0)
            file.write(_HEADER.pack(batches, len(result), part_hash(result)))
            file.write(result)

    def read(self) -> tuple[int, bytes] | None:
        """Return the stored batch count and result, or None if they are missing or damaged."""
        if self.file is None:
            return None
        header = os.pread(self.file, _HEADER.size, 0)
        if len(header) < _HEADER.size:
            return None
        batches, size, digest = _HEADER.unpack(header)
        if _HEADER.size + size > os.fstat(self.file).st_size:
            return None
        with open(self.file, "rb", closefd=False) as file:
            file.seek(_HEADER.size)
            result = file.read(size)
        return (batches, result) if part_hash(result) == digest else None
