"""Sources that send wrong data, stall or never finish cost bounded time and space.

An honest source is not blamed when our own process was stalled.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial

import pytest
import trio
from trio.testing import MockClock

from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.cid import CHUNK_BYTES, cid_of, leaf_of
from cyxnode.protocol.errors import PeerUnreachable
from cyxnode.protocol.limits.data import STORED_MAX_BYTES
from cyxnode.protocol.limits.shared import FRAME_MAX_BYTES
from cyxnode.protocol.messages.deal import DataAnswer, DataRange, DataRequest, DataStatus
from cyxnode.protocol.ports.transport import Stream
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.data import source
from cyxnode.scheduler.data.source import FetchCause, NotFetched
from cyxnode.scheduler.wire.wire import DATA
from support.market.data_world import JOB, MIB, DataWorld, data_world, holding, noise

BLOB = noise(8 * MIB)
CID = cid_of(BLOB)
CHUNKS = [BLOB[start : start + CHUNK_BYTES] for start in range(0, len(BLOB), CHUNK_BYTES)]
LEAVES = b"".join(map(leaf_of, CHUNKS))
Lie = Callable[[Stream], Awaitable[None]]
Give = Callable[[int], Awaitable[bytes]]


async def answer(stream: Stream, give: Give, size: int = len(BLOB), leaves: bytes = LEAVES) -> None:
    """Send an honest source's header, then answer each requested chunk with `give`."""
    request = codec.decode(await stream.receive() or b"", DataRequest, max_bytes=512)
    await stream.send(codec.encode(DataAnswer(given=DataStatus.GRANTED, size=size)))
    if request.leaves:
        await stream.send(leaves)
    while (frame := await stream.receive()) is not None:
        chunk_range = codec.decode(frame, DataRange, max_bytes=512)
        for index in range(chunk_range.first, chunk_range.first + chunk_range.count):
            await stream.send(await give(index))


def delayed_chunks(seconds: float, *, first: int = 0) -> Give:
    """Return a chunk provider that delays every chunk from index `first` on."""

    async def give(index: int) -> bytes:
        await trio.sleep(seconds if index >= first else 0.0)
        return CHUNKS[index]

    return give


async def wrong_chunk(index: int) -> bytes:
    return CHUNKS[index - 1]


async def empty(_index: int) -> bytes:
    return b""


async def never(_index: int) -> bytes:
    await trio.sleep_forever()


async def break_off(_index: int) -> bytes:
    raise PeerUnreachable("on purpose")


async def endless(stream: Stream) -> None:
    await stream.receive()
    while True:
        await stream.send(bytes(FRAME_MAX_BYTES))


async def silent(_stream: Stream) -> None:
    await trio.sleep_forever()


async def add_source(world: DataWorld, number: int, lie: Lie) -> NodeId:
    liar = await world.transport(number)
    liar.serve_stream(DATA, lie)
    return liar.node_id


LIES: dict[str, tuple[Lie, FetchCause]] = {
    "other chunks": (partial(answer, give=wrong_chunk), FetchCause.WRONG),
    "empty chunks": (partial(answer, give=empty), FetchCause.WRONG),
    "other leaves": (partial(answer, give=delayed_chunks(0), leaves=LEAVES[::-1]), FetchCause.WRONG),
    "another size": (partial(answer, give=delayed_chunks(0), size=len(BLOB) - CHUNK_BYTES), FetchCause.WRONG),
    "gigabytes": (partial(answer, give=delayed_chunks(0), size=STORED_MAX_BYTES), FetchCause.TOO_LARGE),
    "endless": (endless, FetchCause.WRONG),
    "drips": (partial(answer, give=delayed_chunks(0.6)), FetchCause.SLOW),
    "drips later": (
        partial(answer, give=delayed_chunks(4, first=20)),
        FetchCause.SLOW,
    ),  # a fast start excuses nothing
    "silent": (silent, FetchCause.UNREACHABLE),
    "silent after the answer": (partial(answer, give=never), FetchCause.SLOW),
    "breaks off": (partial(answer, give=break_off), FetchCause.UNREACHABLE),
}


@pytest.mark.slow
@pytest.mark.parametrize(("lie", "cause"), LIES.values(), ids=LIES)
async def test_a_bad_source_fails_in_time_with_its_cause_and_an_honest_one_takes_over(
    autojump_clock: MockClock, lie: Lie, cause: FetchCause
) -> None:
    async with data_world() as world:
        receiver = await world.node(1, quota_bytes=9 * MIB)
        honest = await world.node(2)
        await holding(honest, BLOB, receiver.wire.me)
        liar = await add_source(world, 3, lie)
        start_s = trio.current_time()
        with pytest.raises(NotFetched) as failure:
            await receiver.fetch(CID, [liar], job=JOB, max_bytes=len(BLOB))
        assert cause.value in str(failure.value)
        assert trio.current_time() - start_s < 40.0
        assert receiver.store.size(CID) is None
        assert await receiver.fetch(CID, [liar, honest.wire.me], job=JOB, max_bytes=len(BLOB)) == BLOB
        assert trio.current_time() - start_s < 80.0


async def test_a_local_stall_is_not_blamed_on_the_source(autojump_clock: MockClock) -> None:
    """Each chunk takes three seconds, during which this process is not scheduled."""

    async def stand_still() -> None:
        while True:
            await trio.sleep(0.001)
            autojump_clock.jump(3.0)

    async with data_world() as world:
        receiver = await world.node(1)
        late = await add_source(world, 2, partial(answer, give=delayed_chunks(2)))
        with pytest.raises(NotFetched, match="too slow"):
            await receiver.fetch(CID, [late], job=JOB, max_bytes=len(BLOB))
        start_s = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(stand_still)
            assert await receiver.fetch(CID, [late], job=JOB, max_bytes=len(BLOB)) == BLOB
            nursery.cancel_scope.cancel()
        assert trio.current_time() - start_s > 60.0


async def test_a_juror_takes_a_blob_from_its_worker_at_37_kb_a_second(autojump_clock):
    async with data_world() as world:
        receiver = await world.node(1)
        worker, other = [await add_source(world, number, partial(answer, give=delayed_chunks(7))) for number in (2, 3)]
        source.slow_source.set(worker)
        with pytest.raises(NotFetched, match="too slow"):
            await receiver.fetch(CID, [other], job=JOB, max_bytes=len(BLOB))
        assert await receiver.fetch(CID, [worker], job=JOB, max_bytes=len(BLOB)) == BLOB


async def test_stalled_downloads_do_not_keep_disk_space_reserved(autojump_clock: MockClock) -> None:
    async with data_world() as world:
        receiver = await world.node(1, quota_bytes=9 * MIB)
        room = receiver.store.room()
        for number in range(2, 6):
            liar = await add_source(world, number, partial(answer, give=never))
            with pytest.raises(NotFetched):
                await receiver.fetch(CID, [liar], job=JOB, max_bytes=len(BLOB))
        assert receiver.store.room() > room - CHUNK_BYTES


async def test_concurrent_sources_share_the_minimum_download_rate(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Three sources share a link of 1.2 MB/s."""
    monkeypatch.setattr(source, "SLOW_AFTER_S", 1.0)
    line = trio.Lock()
    chunk_counts = Counter[int]()

    async def give(number: int, index: int) -> bytes:
        async with line:
            await trio.sleep(0.22)
        chunk_counts[number] += 1
        return CHUNKS[index]

    async with data_world() as world:
        receiver = await world.node(1)
        sources = [await add_source(world, number, partial(answer, give=partial(give, number))) for number in (2, 3, 4)]
        assert await receiver.fetch(CID, sources, job=JOB, max_bytes=len(BLOB)) == BLOB
        assert min(chunk_counts.values()) > 6, "one was given up"
