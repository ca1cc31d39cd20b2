"""One stream between a node and an agent: typed messages, and blobs of any size, a piece at a time."""

from __future__ import annotations

import errno
import mmap
import os
import select
import socket
from collections.abc import Iterable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, Self

import trio

from ...executor.device.failures import write_failure
from ...executor.limits import WORKER_FRAME_MAX_BYTES
from ...executor.sandbox.large import scratch_file
from ...executor.sandbox.wire import HEADER, WorkerFailure, decode_frame, encode_frame, frame_length, from_failure
from ...protocol.errors import SlotLost
from ...protocol.limits.verification import PIECE_BYTES
from ...protocol.tree import ShownState
from ...protocol.units import Buffer
from .messages import KINDS, Extent

Range = tuple[int, int]  # offset and size


class SlotChannel:
    """A stream of messages and blobs, for one sending and one receiving task at a time.

    Every method raises SlotLost when the other side is gone. Data that is too large for memory is received into
    `scratch`.
    """

    def __init__(self, sock: socket.socket, scratch: Path | None) -> None:
        self._stream = trio.SocketStream(trio.socket.from_stdlib_socket(sock))
        self._scratch = scratch

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the stream. Tasks that are waiting on it get SlotLost."""
        self._stream.socket.close()

    async def wait_closed(self) -> None:
        """Wait until the other side closes the stream, without reading from it."""
        await wait_for_hangup(self._stream.socket.fileno())

    async def send(self, message: object) -> None:
        await self._write(encode_frame(message))

    async def fail(self, failure: WorkerFailure) -> None:
        """Report an error, then discard incoming data: the other side only reads once it has finished sending."""
        await self.send(failure)
        while True:
            await self._read(PIECE_BYTES // 128)

    async def receive(self, expected: Any) -> Any:
        """Return the next message, which must be of type `expected`. If the other side reports an error, raise it."""
        header = bytes(await self._read(HEADER.size))
        message = decode_frame(await self._read(frame_length(header)), KINDS)
        if isinstance(message, WorkerFailure):
            raise from_failure(message)
        if not isinstance(message, expected):
            raise SlotLost(f"{type(message).__name__} was sent out of turn")
        return message

    async def send_bytes(self, data: Buffer) -> None:
        """Send data in pieces, to be read by `receive_bytes` or `receive_file`."""
        for start in range(0, len(data), PIECE_BYTES):
            await self._send_extent(start, memoryview(data)[start : start + PIECE_BYTES])
        await self.send(Extent(0, 0))

    async def send_file(self, file: int, ranges: Iterable[Range]) -> None:
        """Send ranges of a file, to be read by `receive_file`. Anything beyond the end of the file is skipped."""
        for offset, size in ranges:
            for start in range(offset, offset + size, PIECE_BYTES):
                count = min(PIECE_BYTES, offset + size - start)
                if piece := await trio.to_thread.run_sync(os.pread, file, count, start):
                    await self._send_extent(start, piece)
        await self.send(Extent(0, 0))

    async def receive_file(self, file: int, shift: int = 0) -> None:
        """Write each received piece at its offset plus `shift`. Raises DiskFull if the disk is full."""
        while (extent := await self.receive(Extent)).size:
            await trio.to_thread.run_sync(_write_at, file, await self._read(extent.size), extent.offset + shift)

    async def receive_bytes(self) -> Buffer:
        """Receive data into memory if it is smaller than one piece, and otherwise into a mapped temporary file."""
        first_piece = await self._read((await self.receive(Extent)).size)
        if len(first_piece) < PIECE_BYTES:
            if first_piece:
                await self.receive(Extent)
            return bytes(first_piece)
        with scratch_file(self._scratch) as file:
            await trio.to_thread.run_sync(_write_at, file.fileno(), first_piece, 0)
            await self.receive_file(file.fileno())
            return memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))

    async def send_parts(self, state: ShownState) -> None:
        """Send a state's bytes. They must follow a message that contains `without_parts(state)`."""
        for data in state.parts.values():
            await self.send_bytes(data)

    async def receive_parts(self, state: ShownState) -> ShownState:
        return replace(state, parts={part: await self.receive_bytes() for part in state.parts})

    async def _send_extent(self, offset: int, data: Buffer) -> None:
        await self.send(Extent(offset, len(data)))
        await self._write(data)

    async def _write(self, data: Buffer) -> None:
        try:
            await self._stream.send_all(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise SlotLost("the connection is lost") from None

    async def _read(self, count: int) -> bytearray:
        if count > WORKER_FRAME_MAX_BYTES:
            raise SlotLost(f"a message of {count} bytes was sent")
        data = bytearray(count)
        remaining = memoryview(data)
        while remaining:
            try:
                received = await self._stream.socket.recv_into(remaining)
            except (OSError, trio.ClosedResourceError):
                received = 0
            if not received:
                raise SlotLost("the connection is lost")
            remaining = remaining[received:]
        return data


async def wait_for_hangup(sock: int) -> None:
    """Wait until the other end of a socket is closed, even if unread data remains."""
    with select.epoll() as poll:
        poll.register(sock, select.EPOLLRDHUP)
        await trio.lowlevel.wait_readable(poll.fileno())


def without_parts(state: ShownState) -> ShownState:
    """Return a state with its parts emptied, so that it fits into a message."""
    return replace(state, parts=dict.fromkeys(state.parts, b""))


def data_ranges(file: int, size: int) -> Iterator[Range]:
    """Yield the ranges of a sparse file's first `size` bytes that hold data."""
    end = 0
    while end < size:
        try:
            start = os.lseek(file, end, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:
                return
            raise
        end = min(size, os.lseek(file, start, os.SEEK_HOLE))
        yield start, max(0, end - start)


def _write_at(file: int, data: bytearray, offset: int) -> None:
    remaining = memoryview(data)
    try:
        while remaining:
            count = os.pwrite(file, remaining, offset)
            remaining = remaining[count:]
            offset = offset + count
    except OSError as error:
        raise write_failure("a transfer cannot be written to the disk", error) from None
