"""Downloads one blob from one or more peers, and records why a source failed.

Each source uses one stream, and is abandoned if it sends invalid data or stays below the minimum transfer rate. It may
fall behind that rate by SLOW_AFTER_S plus two chunks, and earns no credit for having been faster before.

Only the time spent waiting for the source counts, and it is measured in short ticks, so a stall of this process costs
the source at most one tick. Concurrent streams share our link, so each must reach only its share of the rate.

Members share home connections and know each other. Among them a transfer has the lowest minimum rate, and one that
breaks after some progress is retried for RECONNECT_S.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Mapping
from collections.abc import Set as AbstractSet
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from enum import Enum
from typing import Protocol

import trio

from ...protocol.causes import ID_SHOWN_CHARS
from ...protocol.contract.footprint import mbit_text
from ...protocol.envelope import codec
from ...protocol.envelope.cid import CHUNK_BYTES, LEAF_BYTES, chunks_in, leaf_of
from ...protocol.errors import PeerUnreachable, RemoteError, TransientError
from ...protocol.limits.data import (
    AHEAD_CHUNKS_MAX,
    AHEAD_S,
    ANSWER_S,
    RANGE_CHUNKS,
    RECONNECT_S,
    SLOW_AFTER_S,
    SLOW_TICK_S,
    TRIES_MAX,
)
from ...protocol.limits.trade import DATA_MIN_BYTES_PER_S
from ...protocol.limits.verification import UPLOAD_MIN_BYTES_PER_S
from ...protocol.messages.deal import DataAnswer, DataRange, DataRequest, DataStatus
from ...protocol.ports.transport import Stream
from ...protocol.units import JobId, NodeId, base58
from ..wire.supervision import plain_nursery
from ..wire.wire import DATA, Wire
from .places import PeerLimiter

slow_source = ContextVar[NodeId | None]("slow_source", default=None)
"""A peer with a much lower minimum rate in the downloads of this task and its children. Jurors set it to the worker."""
buyer_source = ContextVar[tuple[NodeId, int] | None]("buyer_source", default=None)
"""The job's buyer and its minimum upload rate in bytes per second, for this task and its children.

A buyer may be on a home connection, so it is used only when no other source is left.
"""


class FetchCause(Enum):
    """The reason why a source did not deliver a blob."""

    UNREACHABLE = "cannot be reached"
    BUSY = "is busy with other uploads"
    ABSENT = "does not have it"
    REFUSED = "denied access"
    SLOW = "is too slow"
    WRONG = "sent invalid data"
    TOO_LARGE = "offers more than was agreed"


class NotFetched(TransientError):
    """No source delivered a blob.

    The chunks received so far are kept for a while, so the next attempt resumes from them. A full disk raises
    LocalError(field='disk') instead.
    """

    def __init__(self, cid: str, troubles: Mapping[NodeId, tuple[FetchCause, str]]) -> None:
        self.failures = troubles
        summary = "; ".join(
            f"{base58(node)[:ID_SHOWN_CHARS]} {cause.value}{f' ({detail})' if detail else ''}"
            for node, (cause, detail) in troubles.items()
        )
        super().__init__(f"a download failed: {summary or 'no peer is known to have it'} (blob {cid})")

    @property
    def is_temporary(self) -> bool:
        """Whether some source failed only because of its connection or its load."""
        return any(cause in _TEMPORARY for cause, _ in self.failures.values())


_ANSWER_BYTES = 128
_DECLINED = {
    DataStatus.REFUSED: FetchCause.REFUSED,
    DataStatus.ABSENT: FetchCause.ABSENT,
    DataStatus.BUSY: FetchCause.BUSY,
}
_RETRYABLE = {FetchCause.UNREACHABLE, FetchCause.BUSY}
_TEMPORARY = {*_RETRYABLE, FetchCause.SLOW}


class _Failed(Exception):
    """One attempt to download from a source failed."""

    def __init__(self, cause: FetchCause, detail: str = "") -> None:
        self.cause = cause
        self.detail = detail
        super().__init__(detail)


class ChunkSink(Protocol):
    """The methods of `Blobs` through which a download stores its chunks."""

    def leaves(self, cid: str) -> tuple[int, bytes] | None: ...
    def bring(
        self, cid: str, size: int, leaves: bytes, *, until_ms: int, chunks: int | None = None
    ) -> AbstractAsyncContextManager[AbstractSet[int]]: ...
    def write(self, cid: str, index: int, chunk: bytes) -> bool: ...


@dataclass(slots=True, eq=False)
class BlobDownload:
    """The state of a download, shared by its sources, which each take the next missing chunks.

    Space in the store stays reserved until `stack` closes.
    """

    store: ChunkSink
    stack: AsyncExitStack
    cid: str
    max_bytes: int
    until_ms: int
    chunk_indices: AbstractSet[int] | None = None  # The chunks to download, or None for all.
    size: int = 0
    missing: AbstractSet[int] = frozenset()
    todo: deque[int] = field(default_factory=deque)  # Chunks not yet requested from any source.
    has_leaves: bool = False  # Whether the chunk hashes are known and space is reserved.
    _begin_lock: trio.Lock = field(default_factory=trio.Lock)

    async def begin(self, size: int, leaves: bytes) -> None:
        """Reserve space in the store, unless another source has already done so.

        Raises LocalError if there is no space, and RemoteError if `leaves` do not match the CID.
        """
        async with self._begin_lock:
            if not self.has_leaves:
                chunks = None if self.chunk_indices is None else len(self.chunk_indices)
                reservation = self.store.bring(self.cid, size, leaves, until_ms=self.until_ms, chunks=chunks)
                self.missing = await self.stack.enter_async_context(reservation)
                self.size = size
                self.has_leaves = True
                self.queue_missing()

    @property
    def done(self) -> bool:
        """Whether all requested chunks have arrived."""
        return self.has_leaves and not self._remaining()

    def _remaining(self) -> AbstractSet[int]:
        return self.missing if self.chunk_indices is None else self.missing & self.chunk_indices

    def queue_missing(self) -> None:
        """Queue all chunks that are still missing."""
        self.todo = deque(sorted(self._remaining()))

    def next_span(self) -> list[int]:
        """Remove and return up to RANGE_CHUNKS consecutive chunks from the queue."""
        span: list[int] = []
        while self.todo and len(span) < RANGE_CHUNKS and (not span or self.todo[0] == span[-1] + 1):
            span.append(self.todo.popleft())
        return span


@dataclass(slots=True, eq=False)
class BlobSource:
    """One peer from which a blob is downloaded, with its transfer rate and its latest failure."""

    wire: Wire
    node: NodeId
    job: JobId
    limiter: PeerLimiter  # Shared by all downloads of this node.
    min_bytes_per_s: int = DATA_MIN_BYTES_PER_S
    failure: tuple[FetchCause, str] | None = None
    _failures: int = 0
    _chunks_received: int = 0  # chunks since the last failure
    _waiting: bool = False
    _behind_s: float = 0.0
    is_last_resort: bool = False
    _reconnect_until_s: float = float("-inf")

    def __post_init__(self) -> None:
        if slow_source.get() == self.node:
            self.min_bytes_per_s = UPLOAD_MIN_BYTES_PER_S
        elif (buyer := buyer_source.get()) is not None and buyer[0] == self.node:
            self.min_bytes_per_s = buyer[1]
            self.is_last_resort = True
        if self.wire.policy.waits_for_peers:
            self.min_bytes_per_s = min(self.min_bytes_per_s, UPLOAD_MIN_BYTES_PER_S)

    @property
    def may_reconnect(self) -> bool:
        """Whether an abandoned source is worth waiting for, if no other one is left."""
        is_broken = self.failure is not None and self.failure[0] in _TEMPORARY
        return is_broken and trio.current_time() < self._reconnect_until_s

    @property
    def is_abandoned(self) -> bool:
        return self.failure is not None and (self.failure[0] not in _RETRYABLE or self._failures >= TRIES_MAX)

    @property
    def is_unreachable(self) -> bool:
        """Whether the peer was unreachable on the latest attempt."""
        return self.failure is not None and self.failure[0] is FetchCause.UNREACHABLE

    async def download(self, arrival: BlobDownload) -> None:
        """Download chunks from this peer until the queue is empty.

        A failure of the peer is stored in `failure`. Only LocalError is raised.
        """
        try:
            async with self.limiter.take(self.node), self._open_stream() as stream, plain_nursery() as nursery:
                nursery.start_soon(self._enforce_min_rate)
                await self._download_chunks(stream, arrival)
                nursery.cancel_scope.cancel()
            self.failure = None
        except _Failed as error:
            # Reset the failure count if the source made progress before it failed.
            self._failures = 1 if self._chunks_received >= RANGE_CHUNKS else self._failures + 1
            if self.wire.policy.waits_for_peers and self._chunks_received >= RANGE_CHUNKS:
                self._reconnect_until_s = trio.current_time() + RECONNECT_S
            if error.cause is FetchCause.SLOW:
                self._behind_s = 0.0
            self._chunks_received = 0
            self.failure = (error.cause, error.detail)

    async def _download_chunks(self, stream: Stream, arrival: BlobDownload) -> None:
        has_leaves = arrival.has_leaves
        size = await self._request_blob(stream, DataRequest(cid=arrival.cid, job=self.job, leaves=not has_leaves))
        if not has_leaves:
            leaves = await self._receive_leaves(stream, arrival, size)
            if chunks_in(size) == 1:
                return await self._download_single_chunk(stream, arrival, size, leaves)
            await arrival.begin(size, leaves)
        elif size != arrival.size:
            raise _Failed(FetchCause.WRONG, "it reports a different size")
        in_flight: deque[int] = deque()
        arrivals_s: deque[float] = deque(maxlen=AHEAD_CHUNKS_MAX)
        try:
            while True:
                while arrivals_s and arrivals_s[0] < trio.current_time() - AHEAD_S:
                    arrivals_s.popleft()
                if len(in_flight) <= max(RANGE_CHUNKS, len(arrivals_s)) and (span := arrival.next_span()):
                    in_flight += span  # Request the next range early, so that the link is never idle.
                    await stream.send(codec.encode(DataRange(first=span[0], count=len(span))))
                if not in_flight:
                    return
                if not arrival.store.write(arrival.cid, in_flight[0], await self._receive_frame(stream)):
                    raise _Failed(FetchCause.WRONG, f"chunk {in_flight[0]} does not match its hash")
                in_flight.popleft()
                arrivals_s.append(trio.current_time())
                self._chunks_received += 1
        finally:
            arrival.todo.extendleft(reversed(in_flight))

    async def _download_single_chunk(self, stream: Stream, arrival: BlobDownload, size: int, leaves: bytes) -> None:
        """Download a single-chunk blob.

        Its CID does not cover its size, so the size is trusted only after the chunk itself has been verified.
        """
        await stream.send(codec.encode(DataRange(first=0, count=1)))
        chunk = await self._receive_frame(stream)
        if len(chunk) != size or leaf_of(chunk) != leaves:
            raise _Failed(FetchCause.WRONG, "its chunk does not match the hash")
        await arrival.begin(size, leaves)
        arrival.store.write(arrival.cid, 0, chunk)

    @asynccontextmanager
    async def _open_stream(self) -> AsyncIterator[Stream]:
        stream: Stream | None = None
        try:
            with trio.fail_after(ANSWER_S):
                stream = await self.wire.transport.open_stream(self.node, DATA)
            yield stream
        except trio.TooSlowError:
            raise _Failed(FetchCause.UNREACHABLE, f"timeout: no response within {ANSWER_S:.0f} s") from None
        except PeerUnreachable as error:
            raise _Failed(FetchCause.UNREACHABLE, str(error)) from None
        except RemoteError as error:
            raise _Failed(FetchCause.WRONG, str(error)) from None
        finally:
            if stream is not None:
                await stream.reset()

    async def _request_blob(self, stream: Stream, request: DataRequest) -> int:
        """Request the blob and return the size that the peer reports. Raise _Failed if the peer declines."""
        with trio.fail_after(ANSWER_S):
            await stream.send(codec.encode(request))
            answer = codec.decode(await stream.receive() or b"", DataAnswer, max_bytes=_ANSWER_BYTES)
        if answer.given is not DataStatus.GRANTED:
            raise _Failed(_DECLINED[answer.given])
        return answer.size

    async def _receive_leaves(self, stream: Stream, arrival: BlobDownload, size: int) -> bytes:
        if size > arrival.max_bytes:
            raise _Failed(FetchCause.TOO_LARGE, f"{size} bytes, but {arrival.max_bytes} were agreed")
        leaves = bytearray()
        length = LEAF_BYTES * chunks_in(size)
        while len(leaves) < length:
            frame = await self._receive_frame(stream)
            if not 0 < len(frame) <= length - len(leaves):
                raise _Failed(FetchCause.WRONG, "its list of chunk hashes has the wrong size")
            leaves += frame
        return bytes(leaves)

    async def _enforce_min_rate(self) -> None:
        while self._behind_s <= SLOW_AFTER_S + 2 * CHUNK_BYTES / self.min_bytes_per_s:
            await trio.sleep(SLOW_TICK_S)
            if self._waiting:
                self._behind_s += SLOW_TICK_S
        raise _Failed(FetchCause.SLOW, f"below {mbit_text(round(self.min_bytes_per_s, -3))}")

    async def _receive_frame(self, stream: Stream) -> bytes:
        self._waiting = True
        try:
            frame = await stream.receive()
        finally:
            self._waiting = False
        if frame is None:
            raise _Failed(FetchCause.UNREACHABLE, "the transfer ended early")
        allowed_s = len(frame) * self.limiter.in_use / self.min_bytes_per_s
        self._behind_s = max(0.0, self._behind_s - allowed_s)
        return frame
