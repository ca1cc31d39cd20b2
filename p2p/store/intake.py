"""What a user or a computation hands to a store, cut into chunks."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterable, Iterable, Iterator
from pathlib import Path

from ...protocol.envelope.cid import CHUNK_BYTES
from ...protocol.errors import LocalError

Source = bytes | memoryview | Path | Iterable[bytes]  # the bytes, a file, or pieces of any length


def size_of(source: Source) -> int:
    """0 for pieces, of which nobody knows how many come."""
    if isinstance(source, Path):
        try:
            return source.stat().st_size
        except OSError as error:
            raise LocalError(str(error), field="data", fix="name a file that can be read") from None
    return len(source) if isinstance(source, bytes | memoryview) else 0


def chunks_of(source: Source) -> Iterator[bytes]:
    """The source cut anew; an empty one is one empty chunk."""
    waiting = bytearray()
    any_yet = False
    for piece in _pieces(source):
        waiting += piece
        while len(waiting) >= CHUNK_BYTES:
            yield bytes(waiting[:CHUNK_BYTES])
            del waiting[:CHUNK_BYTES]
            any_yet = True
    if waiting or not any_yet:
        yield bytes(waiting)


async def chunks_of_stream(pieces: AsyncIterable[bytes]) -> AsyncGenerator[bytes, None]:
    """The same of a download, which is not empty."""
    waiting = bytearray()
    async for piece in pieces:
        waiting += piece
        while len(waiting) >= CHUNK_BYTES:
            yield bytes(waiting[:CHUNK_BYTES])
            del waiting[:CHUNK_BYTES]
    if waiting:
        yield bytes(waiting)


def _pieces(source: Source) -> Iterator[bytes | memoryview]:
    if isinstance(source, Path):
        with source.open("rb", buffering=0) as file:
            while piece := file.read(CHUNK_BYTES):
                yield piece
    elif isinstance(source, bytes | memoryview):
        for start in range(0, len(source), CHUNK_BYTES):
            yield source[start : start + CHUNK_BYTES]
    else:
        yield from source
