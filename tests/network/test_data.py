"""Blobs between real hosts on loopback, from disk to disk."""

from __future__ import annotations

import math
import tracemalloc
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from cyxnode.client.world import SystemClock
from cyxnode.p2p.store.store import file_store
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import PeerUnreachable
from cyxnode.protocol.limits.data import RANGE_CHUNKS, SERVED_PER_PEER_MAX
from cyxnode.protocol.messages.deal import DataAnswer, DataRange, DataRequest, DataStatus
from cyxnode.scheduler.data.service import DataService
from cyxnode.scheduler.data.source import NotFetched
from cyxnode.scheduler.wire.wire import DATA, Wire
from support.harness.patience import until
from support.market.data_world import JOB, LATER_MS, MIB, noise
from support.network.long_line import serve_line
from support.network.transport_world import World, key, libp2p_world

pytestmark = pytest.mark.slow


async def started(world: World, number: int, folder: Path) -> DataService:
    clock = SystemClock()
    store = file_store(folder / str(number), 2**30, clock)
    service = DataService(Wire(await world.start(number), key(number), bytes(32), clock), store)
    service.start()
    return service


def acquainted(near: DataService, *others: DataService) -> None:
    for other in others:
        near.wire.transport.learn(other.wire.me, other.wire.transport.addresses())


async def test_a_blob_is_fetched_from_two_hosts_and_refused_to_an_outsider(tmp_path: Path) -> None:
    async with libp2p_world(fast=True) as world:
        near, outsider, *others = [await started(world, number, tmp_path) for number in (1, 2, 3, 4)]
        data = noise(40 * MIB + 3)
        for other in others:
            cid = await other.store.put(data, until_ms=LATER_MS)
            other.grant(cid, {near.wire.me}, job=JOB, until_ms=LATER_MS)
        acquainted(near, *others)
        acquainted(outsider, *others)
        nodes = [other.wire.me for other in others]
        assert await near.fetch(cid, nodes, job=JOB, max_bytes=len(data)) == data
        with pytest.raises(NotFetched, match="denied access"):
            await outsider.fetch(cid, nodes, job=JOB, max_bytes=len(data))


async def test_a_peer_that_reads_nothing_costs_little_memory(tmp_path: Path) -> None:
    """The peer sends 32 concurrent requests for a blob so large that a few copies would exceed the memory limit."""
    async with libp2p_world(fast=True) as world:
        far = await started(world, 1, tmp_path)
        greedy = await world.start(2)
        greedy.learn(far.wire.me, far.wire.transport.addresses())
        cid = await far.store.put((bytes(MIB) for _ in range(300)), until_ms=LATER_MS)
        far.grant(cid, {greedy.node_id}, job=JOB, until_ms=LATER_MS)
        answers: list[DataStatus] = []

        async def greed(stream) -> None:
            await stream.send(codec.encode(DataRequest(cid=cid, job=JOB, leaves=False)))
            answers.append(codec.decode(await stream.receive() or b"", DataAnswer, max_bytes=128).given)
            with suppress(PeerUnreachable):  # Streams that were told to retry later end here.
                while True:
                    await stream.send(codec.encode(DataRange(first=0, count=RANGE_CHUNKS)))
                    await trio.sleep(0.5)

        # Opening has a timeout, so it must not compete with the transfers and the tracing.
        streams = [await greedy.open_stream(far.wire.me, DATA) for _ in range(32)]
        tracemalloc.start()
        try:
            async with trio.open_nursery() as nursery:
                for stream in streams:
                    nursery.start_soon(greed, stream)
                await until(lambda: len(answers) == 32)
                nursery.cancel_scope.cancel()
            peak = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        assert answers.count(DataStatus.GRANTED) == SERVED_PER_PEER_MAX
        assert peak < 24 * MIB


async def test_a_blob_needs_few_round_trips_on_a_high_latency_link(tmp_path: Path, nursery: trio.Nursery) -> None:
    round_trip_s = 0.2
    async with libp2p_world(fast=True) as world:
        near, far = [await started(world, number, tmp_path) for number in (1, 2)]
        cid = await far.store.put(noise(24 * MIB), until_ms=LATER_MS)
        far.grant(cid, {near.wire.me}, job=JOB, until_ms=LATER_MS)
        transport = far.wire.transport
        port = await nursery.start(serve_line, transport.port, round_trip_s, math.inf)
        await near.wire.transport.connect(transport.addresses()[0].replace(f"/{transport.port}/", f"/{port}/"))
        sent_at_s: list[float] = []
        far.on_sent = lambda *_: sent_at_s.append(trio.current_time())
        await near.bring(cid, [far.wire.me], job=JOB)
        assert sent_at_s[-1] - sent_at_s[0] < 16 * round_trip_s, "a window of 1 MiB would need 23"
