"""States and results between a node and its worker process. What is large travels as Piece frames before its message.

The node collects them in a file and maps it, so it holds neither in its own memory.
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
from .wire import ResultChunk

RESULT = "result"  # the name of a result's pieces; those of a state are named after its parts


def pieces_of(name: str, data: Buffer) -> Iterator[ResultChunk]:
    """The frames for `data`."""
    for start in range(0, len(data), PIECE_BYTES):
        yield ResultChunk(name, memoryview(data)[start : start + PIECE_BYTES])


def scratch_file(folder: Path | None) -> IO[bytes]:
    """A file without a name, which goes with its last descriptor. Raises ExecutionFailed."""
    try:
        if folder is not None:
            folder.mkdir(parents=True, exist_ok=True)
        return tempfile.TemporaryFile(dir=folder, buffering=0)
    except OSError as error:
        raise ExecutionFailed(f"cannot create a scratch file: {error}") from None


class Collector:
    """The pieces of one answer of a worker, which may be hostile: `bytes_max` bounds them."""

    def __init__(self, folder: Path | None, bytes_max: int) -> None:
        self._folder = folder
        self._left = bytes_max
        self._file: IO[bytes] | None = None

    def __enter__(self) -> Collector:
        return self

    def __exit__(self, *_: object) -> None:
        if self._file is not None:
            self._file.close()

    def add(self, piece: ResultChunk) -> None:
        """Raises ExecutionFailed when they are too many, or the disk is full."""
        self._left -= len(piece.data)
        if self._left < 0:
            raise ExecutionFailed("the worker process exceeded the size limit of a checkpoint or result")
        if self._file is None and piece.data:
            self._file = scratch_file(self._folder)
        rest = memoryview(piece.data)
        try:
            while rest and self._file is not None:
                rest = rest[self._file.write(rest) :]
        except OSError as error:
            raise ExecutionFailed(f"a checkpoint cannot be written to disk: {error}") from None

    def collected(self) -> memoryview | None:
        """All pieces; None when there were none. The file stays for as long as the view does."""
        if self._file is None:
            return None
        return memoryview(mmap.mmap(self._file.fileno(), 0, access=mmap.ACCESS_READ))
