"""Access control and resource limits of the blob server."""

from __future__ import annotations

import tracemalloc
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from cyxnode.p2p.limits.transport import MEMORY_WINDOW_BYTES
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.p2p.store.backends import FolderStorage
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.envelope.cid import CHUNK_BYTES
from cyxnode.protocol.errors import ChainUnreachable, LocalError, PeerUnreachable
from cyxnode.protocol.limits import data as limits
from cyxnode.protocol.limits.data import RANGE_CHUNKS, SERVED_PER_PEER_MAX
from cyxnode.protocol.messages.deal import DataAnswer, DataRange, DataRequest, DataStatus
from cyxnode.protocol.ports.transport import Stream
from cyxnode.protocol.units import JobId, NodeId
from cyxnode.scheduler.data.source import FetchCause, NotFetched
from cyxnode.scheduler.wire.wire import DATA
from support.market.data_world import JOB, LATER_MS, MIB, data_world, holding, noise

OTHER = JobId(b"\x08" * 32)


async def ask(client: MemoryTransport, server: NodeId, cid: str, job: JobId = JOB) -> tuple[Stream, DataAnswer]:
    stream = await client.open_stream(server, DATA)
    await stream.send(codec.encode(DataRequest(cid=cid, job=job, leaves=False)))
    return stream, codec.decode(await stream.receive() or b"", DataAnswer, max_bytes=128)


async def test_each_job_has_its_own_grant(autojump_clock: MockClock) -> None:
    async with data_world() as world:
        server = await world.node(1)
        juror = await world.transport(2)
        worker = await world.transport(3)
        cid = await server.store.put(noise(100), until_ms=LATER_MS)

        async def access(node: MemoryTransport, job: JobId) -> DataStatus:
            return (await ask(node, server.wire.me, cid, job))[1].given

        async def is_juror(node: NodeId) -> bool:
            await trio.sleep(1.0)  # as if the chain were asked
            return node == juror.node_id

        assert await access(worker, JOB) is DataStatus.REFUSED
        server.grant(cid, {worker.node_id}, job=JOB, until_ms=LATER_MS)
        server.grant(cid, is_juror, job=OTHER, until_ms=world.clock.unix_ms() + 60_000)
        assert [await access(worker, JOB), await access(worker, OTHER)] == [DataStatus.GRANTED, DataStatus.REFUSED]
        assert [await access(juror, JOB), await access(juror, OTHER)] == [DataStatus.REFUSED, DataStatus.GRANTED]
        await trio.sleep(60.0)
        assert [await access(worker, JOB), await access(juror, OTHER)] == [DataStatus.GRANTED, DataStatus.REFUSED]


async def test_an_unreachable_chain_causes_a_retry_and_no_permanent_refusal(autojump_clock: MockClock) -> None:
    async with data_world() as world:
        client = await world.node(1)
        server = await world.node(2)
        cid = await holding(server, noise(100))
        answers = iter((False, True))

        async def authorize(_node: NodeId) -> bool:
            if not next(answers):
                raise ChainUnreachable("no answer")
            return True

        async def forever(_node: NodeId) -> bool:
            await trio.sleep_forever()
            return True

        server.grant(cid, authorize, job=JOB, until_ms=LATER_MS)
        server.grant(cid, forever, job=OTHER, until_ms=LATER_MS)
        with pytest.raises(NotFetched) as failure:
            await client.bring(cid, [server.wire.me], job=OTHER, max_bytes=100)
        assert FetchCause.BUSY.value in str(failure.value)
        assert await client.bring(cid, [server.wire.me], job=JOB, max_bytes=100) == 100


@pytest.mark.slow
async def test_a_peer_that_never_reads_uses_bounded_memory_and_blocks_nobody(
    autojump_clock: MockClock, tmp_path: Path
) -> None:
    """One peer requests a blob of 60 MiB 32 times concurrently, and reads none of it."""
    async with data_world() as world:
        server = await world.node(1, quota_bytes=2**30, storage=FolderStorage(tmp_path))
        greedy = await world.transport(2)
        honest = await world.node(3)
        cid = await server.store.put((noise(MIB) for _ in range(60)), until_ms=LATER_MS)
        server.grant(cid, {greedy.node_id, honest.wire.me}, job=JOB, until_ms=LATER_MS)
        answers: list[DataStatus] = []

        async def request_without_reading() -> None:
            stream, answer = await ask(greedy, server.wire.me, cid)
            answers.append(answer.given)
            with pytest.raises(PeerUnreachable):
                while True:
                    await stream.send(codec.encode(DataRange(first=0, count=RANGE_CHUNKS)))
                    await trio.sleep(1.0)

        tracemalloc.start()
        async with trio.open_nursery() as nursery:
            for _ in range(32):
                nursery.start_soon(request_without_reading)
            await trio.sleep(10.0)
            small = await holding(server, noise(2 * MIB), honest.wire.me)
            assert await honest.bring(small, [server.wire.me], job=JOB, max_bytes=2 * MIB) == 2 * MIB
        peak = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        assert answers.count(DataStatus.GRANTED) == SERVED_PER_PEER_MAX and set(answers) == {
            DataStatus.GRANTED,
            DataStatus.BUSY,
        }
        assert peak < SERVED_PER_PEER_MAX * (MEMORY_WINDOW_BYTES + 2 * CHUNK_BYTES) + 12 * MIB


async def test_a_stream_serves_no_more_chunks_than_the_blob_has(autojump_clock: MockClock) -> None:
    async with data_world() as world:
        server = await world.node(1)
        client = await world.transport(2)
        cid = await holding(server, noise(3 * CHUNK_BYTES), client.node_id)
        stream, _ = await ask(client, server.wire.me, cid)
        for _ in range(4):
            await stream.send(codec.encode(DataRange(first=1, count=1)))
        received = 0
        while await stream.receive():
            received += 1
        assert received == 3


async def test_grants_are_bounded(autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "GRANTS_MAX", 2)
    async with data_world() as world:
        server = await world.node(1)
        server.grant("one", [], job=JOB, until_ms=world.clock.unix_ms() + 1_000)
        server.grant("two", [], job=JOB, until_ms=LATER_MS)
        with pytest.raises(LocalError, match="already shares the maximum"):
            server.grant("three", [], job=JOB, until_ms=LATER_MS)
        await trio.sleep(1.0)
        server.grant("three", [], job=JOB, until_ms=LATER_MS)
