"""Blobs from peers: how one arrives, from one source or several, and why it does not.

A source is asked on one stream, and given up when it lies or keeps below the least speed. Only waiting counts against
its speed, and only in small steps: while this process computes, or gets no CPU, at most one step passes. Where several
streams share our line, each owes its share. What the peer is behind may not grow beyond SLOW_AFTER_S and two chunks,
however fast it was before.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterator, Mapping
from collections.abc import Set as AbstractSet
from contextlib import AsyncExitStack, asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from enum import Enum

import trio

from ...protocol.causes import ID_SHOWN_CHARS
from ...protocol.contract.footprint import mbit_text
from ...protocol.envelope import codec
from ...protocol.envelope.cid import CHUNK_BYTES, LEAF_BYTES, chunks_in, cid_of_leaves, leaf_of
from ...protocol.errors import PeerUnreachable, RemoteError, TransientError
from ...protocol.limits.data import ANSWER_S, RANGE_CHUNKS, SLOW_AFTER_S, SLOW_TICK_S, TRIES_MAX
from ...protocol.limits.trade import DATA_LEAST_BYTES_PER_S
from ...protocol.limits.verification import UPLOAD_LEAST_BYTES_PER_S
from ...protocol.messages.deal import DataAnswer, DataRange, DataRequest, Given
from ...protocol.ports.machine import Store
from ...protocol.ports.transport import Stream
from ...protocol.units import JobId, NodeId, base58
from ..wire.supervision import plain_nursery
from ..wire.wire import DATA, Wire
from .places import PeerLimiter

slow_source = ContextVar[NodeId | None]("slow_source", default=None)
"""The peer that may be much slower than others, in all fetches of one task and its children: a juror's worker."""
buyer_source = ContextVar[tuple[NodeId, int] | None]("buyer_source", default=None)
"""Likewise the job's buyer, and the bytes a second that it must upload. It may be on a home line, so it is asked only
when no other source is left."""


class FetchCause(Enum):
    UNREACHABLE = "cannot be reached"
    BUSY = "is busy with other uploads"
    ABSENT = "does not have it"
    REFUSED = "denied access"
    SLOW = "is too slow"
    WRONG = "sent invalid data"
    TOO_LARGE = "offers more than was agreed"


class NotFetched(TransientError):
    """No source gave a blob. What came of it is kept for a while, and the next fetch goes on from there. (A full disk
    is a LocalError of the field 'disk'.)"""

    def __init__(self, cid: str, troubles: Mapping[NodeId, tuple[FetchCause, str]]) -> None:
        self.troubles = troubles
        said = "; ".join(
            f"{base58(node)[:ID_SHOWN_CHARS]} {cause.value}{f' ({detail})' if detail else ''}"
            for node, (cause, detail) in troubles.items()
        )
        super().__init__(f"a download failed: {said or 'no peer is known to have it'} (blob {cid})")


_ANSWER_BYTES = 128
_DECLINED = {Given.REFUSED: FetchCause.REFUSED, Given.ABSENT: FetchCause.ABSENT, Given.BUSY: FetchCause.BUSY}
_AGAIN = {FetchCause.UNREACHABLE, FetchCause.BUSY}


class _Failed(Exception):
    """What was wrong with a source, this time."""

    def __init__(self, cause: FetchCause, detail: str = "") -> None:
        self.cause = cause
        self.detail = detail
        super().__init__(detail)


@dataclass(slots=True, eq=False)
class Arrival:
    """A blob on its way into the store, and what its sources share: each takes the next chunks that are still to be
    had. Its place in the store is held until `stack` closes."""

    store: Store
    stack: AsyncExitStack
    cid: str
    most_bytes: int
    until_ms: int
    wanted: AbstractSet[int] | None = None  # the chunks that are to come; None: all
    unverified: bool = False  # `cid` names the hash of a whole file, which says nothing about its leaves
    stored: str = ""  # its CID in the store, once its leaves are known
    size: int = 0
    missing: AbstractSet[int] = frozenset()
    todo: deque[int] = field(default_factory=deque)  # chunks that nobody was asked for yet
    begun: bool = False  # whether its leaves are known
    _beginning: trio.Lock = field(default_factory=trio.Lock)

    async def begin(self, size: int, leaves: bytes) -> None:
        """Make room, once: LocalError when there is none, RemoteError when these are not its leaves."""
        async with self._beginning:
            if not self.begun:
                self.stored = cid_of_leaves(leaves, size) if self.unverified else self.cid
                chunks = None if self.wanted is None else len(self.wanted)
                place = self.store.bring(self.stored, size, leaves, until_ms=self.until_ms, chunks=chunks)
                self.missing = await self.stack.enter_async_context(place)
                self.size = size
                self.begun = True
                self.collect()

    @property
    def done(self) -> bool:
        """Whether nothing is left to come."""
        return self.begun and not self._left()

    def _left(self) -> AbstractSet[int]:
        return self.missing if self.wanted is None else self.missing & self.wanted

    def collect(self) -> None:
        """Everything that is left is to be asked for (again)."""
        self.todo = deque(sorted(self._left()))

    def next_span(self) -> list[int]:
        """Take chunks that follow one another, as many as one range may have."""
        span: list[int] = []
        while self.todo and len(span) < RANGE_CHUNKS and (not span or self.todo[0] == span[-1] + 1):
            span.append(self.todo.popleft())
        return span


@dataclass(slots=True, eq=False)
class BlobSource:
    wire: Wire
    node: NodeId
    job: JobId
    places: PeerLimiter  # of all sources from which we fetch
    least_bytes_per_s: int = DATA_LEAST_BYTES_PER_S
    trouble: tuple[FetchCause, str] | None = None
    _failures: int = 0
    _came: int = 0  # chunks since the last failure
    _waiting: bool = False
    _behind_s: float = 0.0
    is_last_resort: bool = False

    def __post_init__(self) -> None:
        if slow_source.get() == self.node:
            self.least_bytes_per_s = UPLOAD_LEAST_BYTES_PER_S
        elif (buyer := buyer_source.get()) is not None and buyer[0] == self.node:
            self.least_bytes_per_s = buyer[1]
            self.is_last_resort = True

    @property
    def given_up(self) -> bool:
        return self.trouble is not None and (self.trouble[0] not in _AGAIN or self._failures >= TRIES_MAX)

    @property
    def lost(self) -> bool:
        """Whether it could not be reached the last time."""
        return self.trouble is not None and self.trouble[0] is FetchCause.UNREACHABLE

    async def draw(self, arrival: Arrival) -> None:
        """Bring what is still to come, until nobody has to be asked for more of it. Raises nothing but LocalError; what
        was wrong with the peer is its `trouble`."""
        try:
            async with self.places.take(self.node), self._opened() as stream, plain_nursery() as nursery:
                nursery.start_soon(self._watch)
                await self._draw(stream, arrival)
                nursery.cancel_scope.cancel()
            self.trouble = None
        except _Failed as failed:
            # A broken line is forgiven to who brought us further.
            self._failures = 1 if self._came >= RANGE_CHUNKS else self._failures + 1
            self._came = 0
            self.trouble = (failed.cause, failed.detail)

    async def _draw(self, stream: Stream, arrival: Arrival) -> None:
        begun = arrival.begun
        size = await self._asked(stream, DataRequest(cid=arrival.cid, job=self.job, leaves=not begun))
        if not begun:
            leaves = await self._leaves(stream, arrival, size)
            if chunks_in(size) == 1:
                return await self._draw_only_chunk(stream, arrival, size, leaves)
            await arrival.begin(size, leaves)
        elif size != arrival.size:
            raise _Failed(FetchCause.WRONG, "it reports a different size")
        asked: deque[int] = deque()
        try:
            while True:
                if len(asked) <= RANGE_CHUNKS and (span := arrival.next_span()):
                    asked += span  # before the others have come, so that the line is never idle
                    await stream.send(codec.encode(DataRange(first=span[0], count=len(span))))
                if not asked:
                    return
                if not arrival.store.write(arrival.stored, asked[0], await self._frame(stream)):
                    raise _Failed(FetchCause.WRONG, f"chunk {asked[0]} does not match its hash")
                asked.popleft()
                self._came += 1
        finally:
            arrival.todo.extendleft(reversed(asked))

    async def _draw_only_chunk(self, stream: Stream, arrival: Arrival, size: int, leaves: bytes) -> None:
        """The CID of a blob of one chunk does not cover its size: the others believe it when the chunk has come."""
        await stream.send(codec.encode(DataRange(first=0, count=1)))
        chunk = await self._frame(stream)
        if len(chunk) != size or leaf_of(chunk) != leaves:
            raise _Failed(FetchCause.WRONG, "its chunk does not match the hash")
        await arrival.begin(size, leaves)
        arrival.store.write(arrival.stored, 0, chunk)

    @asynccontextmanager
    async def _opened(self) -> AsyncIterator[Stream]:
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

    async def _asked(self, stream: Stream, request: DataRequest) -> int:
        """The size that the peer names, if it gives the blob."""
        with trio.fail_after(ANSWER_S):
            await stream.send(codec.encode(request))
            answer = codec.decode(await stream.receive() or b"", DataAnswer, max_bytes=_ANSWER_BYTES)
        if answer.given is not Given.YES:
            raise _Failed(_DECLINED[answer.given])
        return answer.size

    async def _leaves(self, stream: Stream, arrival: Arrival, size: int) -> bytes:
        if size > arrival.most_bytes:
            raise _Failed(FetchCause.TOO_LARGE, f"{size} bytes, but {arrival.most_bytes} were agreed")
        leaves = bytearray()
        length = LEAF_BYTES * chunks_in(size)
        while len(leaves) < length:
            frame = await self._frame(stream)
            if not 0 < len(frame) <= length - len(leaves):
                raise _Failed(FetchCause.WRONG, "its list of chunk hashes has the wrong size")
            leaves += frame
        return bytes(leaves)

    async def _watch(self) -> None:
        while self._behind_s <= SLOW_AFTER_S + 2 * CHUNK_BYTES / self.least_bytes_per_s:
            await trio.sleep(SLOW_TICK_S)
            self._behind_s += SLOW_TICK_S * self._waiting
        raise _Failed(FetchCause.SLOW, f"below {mbit_text(round(self.least_bytes_per_s, -3))}")

    async def _frame(self, stream: Stream) -> bytes:
        self._waiting = True
        try:
            frame = await stream.receive()
        finally:
            self._waiting = False
        if frame is None:
            raise _Failed(FetchCause.UNREACHABLE, "the transfer ended early")
        due_s = len(frame) * self.places.taken / self.least_bytes_per_s
        self._behind_s = max(0.0, self._behind_s - due_s)
        return frame
