"""Transfers large states and results between a node and its worker process.

Large data is sent as `ResultChunk` frames ahead of its message. The node collects the chunks in a memory-mapped file
instead of in RAM.
"""

from __future__ import annotations

import mmap
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from ...protocol.errors import ExecutionFailed
from ...protocol.limits.verification import PIECE_BYTES
from ...protocol.units import Buffer
from ..device.failures import write_failure
from .wire import ResultChunk

RESULT = "result"  # the name of a result's pieces; those of a state are named after its parts


def pieces_of(name: str, data: Buffer) -> Iterator[ResultChunk]:
    """Split `data` into chunk frames."""
    for start in range(0, len(data), PIECE_BYTES):
        yield ResultChunk(name, memoryview(data)[start : start + PIECE_BYTES])


def scratch_file(folder: Path | None) -> IO[bytes]:
    """Create an anonymous file that is deleted with its last descriptor. Raises DiskFull or ExecutionFailed."""
    try:
        if folder is not None:
            folder.mkdir(parents=True, exist_ok=True)
        return tempfile.TemporaryFile(dir=folder, buffering=0)
    except OSError as error:
        raise write_failure("cannot create a scratch file", error) from None


class Collector:
    """Collects the chunks of one reply from an untrusted worker process, up to `bytes_max` bytes."""

    def __init__(self, folder: Path | None, bytes_max: int) -> None:
        self._folder = folder
        self._remaining_bytes = bytes_max
        self._file: IO[bytes] | None = None

    def __enter__(self) -> Collector:
        return self

    def __exit__(self, *_: object) -> None:
        if self._file is not None:
            self._file.close()

    def add(self, piece: ResultChunk) -> None:
        """Append a chunk. Raises DiskFull, or ExecutionFailed if the size limit is exceeded."""
        self._remaining_bytes -= len(piece.data)
        if self._remaining_bytes < 0:
            raise ExecutionFailed("the worker process exceeded the size limit of a checkpoint or result")
        if self._file is None and piece.data:
            self._file = scratch_file(self._folder)
        rest = memoryview(piece.data)
        try:
            while rest and self._file is not None:
                rest = rest[self._file.write(rest) :]
        except OSError as error:
            raise write_failure("a checkpoint cannot be written to disk", error) from None

    def collected(self) -> memoryview | None:
        """Return a view of the collected data, or None if there is none. The view keeps the file alive."""
        if self._file is None:
            return None
        return memoryview(mmap.mmap(self._file.fileno(), 0, access=mmap.ACCESS_READ))
