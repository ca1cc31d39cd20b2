"""Keeps an instalment's result in its checkpoint file, so that a later session need not compute it again."""

from __future__ import annotations

import os
import struct
from contextlib import suppress
from dataclasses import dataclass

from ...protocol.tree import part_hash

_HEADER = struct.Struct("<QQ32s")  # batches, bytes of the result, and its hash


@dataclass(frozen=True, slots=True)
class SavedOutputs:
    """`file` is open, and may grow to `bytes_max`. Without room or without a file, nothing is kept."""

    file: int | None
    bytes_max: int

    def write(self, batches: int, result: bytes) -> None:
        """The result after so many batches of the whole job."""
        if self.file is None or not os.fstat(self.file).st_nlink or _HEADER.size + len(result) > self.bytes_max:
            return
        with suppress(OSError), open(self.file, "wb", closefd=False) as file:  # `read` finds what a full disk has cut
            file.seek(0)
            file.write(_HEADER.pack(batches, len(result), part_hash(result)))
            file.write(result)

    def read(self) -> tuple[int, bytes] | None:
        """What `write` has left, if it is whole."""
        if self.file is None or len(header := os.pread(self.file, _HEADER.size, 0)) < _HEADER.size:
            return None
        batches, size, digest = _HEADER.unpack(header)
        if _HEADER.size + size > os.fstat(self.file).st_size:
            return None
        with open(self.file, "rb", closefd=False) as file:
            file.seek(_HEADER.size)
            result = file.read(size)
        return (batches, result) if part_hash(result) == digest else None
