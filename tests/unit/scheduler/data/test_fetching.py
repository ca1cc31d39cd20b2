"""Blobs from honest nodes, in virtual time: whole, in parts, from several at once, and not at all."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from cyxnode.p2p.store.backends import FolderStorage
from cyxnode.protocol.envelope.cid import CHUNK_BYTES, cid_of
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.limits.data import FETCHED_KEPT_S, HEADER_CHUNKS, WHOLE_MAX_BYTES
from cyxnode.protocol.ports.machine import BlobFile
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.data.source import FetchCause, NotFetched
from support.market.data_world import JOB, LATER_MS, MIB, DataWorld, data_world, holding, noise


def watched(world: DataWorld) -> dict[NodeId, int]:
    """Bytes that each node has sent."""
    sent: dict[NodeId, int] = {}

    def watch(_kind: str, sender: NodeId, _receiver: NodeId, _topic: str, data: bytes) -> None:
        sent[sender] = sent.get(sender, 0) + len(data)

    world.network.traffic = watch
    return sent


@pytest.mark.parametrize("size", [0, 1, CHUNK_BYTES, CHUNK_BYTES + 1, 9 * MIB + 5])
async def test_a_blob_comes_whole(autojump_clock: MockClock, size: int) -> None:
    async with data_world() as world:
        near, far = await world.node(1), await world.node(2)
        data = noise(size)
        cid = await holding(far, data, near.wire.me)
        assert cid == cid_of(data)
        assert await near.fetch(cid, [far.wire.me], job=JOB, max_bytes=size) == data
        assert await near.bring(cid, [], job=JOB, max_bytes=size) == size


async def test_sources_share_the_work(autojump_clock: MockClock) -> None:
    async with data_world() as world:
        near, others = await world.node(1), [await world.node(number) for number in (2, 3, 4)]
        data = noise(12 * MIB)
        for other in others:
            cid = await holding(other, data, near.wire.me)
        sent = watched(world)
        assert await near.fetch(cid, [other.wire.me for other in others], job=JOB, max_bytes=len(data)) == data
        assert all(sent[other.wire.me] > MIB for other in others)
        assert sum(sent[other.wire.me] for other in others) < 1.01 * len(data)


async def test_a_fetch_goes_on_where_the_last_one_broke(autojump_clock: MockClock) -> None:
    async with data_world() as world:
        near, far, last = await world.node(1), await world.node(2), await world.node(3)
        data = noise(12 * MIB)
        cid = await holding(far, data, near.wire.me)
        await holding(last, data, near.wire.me)
        sent = watched(world)

        async def cut() -> None:
            while sent.get(far.wire.me, 0) < 6 * MIB:  # noqa: ASYNC110 -- a figure of the network
                await trio.sleep(0.001)
            world.network.kill(far.wire.me)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(cut)
            with pytest.raises(NotFetched, match="cannot be reached") as failed:
                await near.bring(cid, [far.wire.me], job=JOB, max_bytes=len(data))
        assert FetchCause.UNREACHABLE.value in str(failed.value)
        assert await near.fetch(cid, [last.wire.me], job=JOB, max_bytes=len(data)) == data
        assert sent[last.wire.me] < 8 * MIB


async def test_what_is_damaged_on_the_disk_comes_again(autojump_clock: MockClock) -> None:
    async with data_world() as world:
        near, far = await world.node(1), await world.node(2)
        data = noise(4 * MIB)
        cid = await holding(far, data, near.wire.me)
        await near.bring(cid, [far.wire.me], job=JOB, max_bytes=len(data))
        world.shelves[near.wire.me].write(cid, 5, b"\0\0\0")
        sent = watched(world)
        assert await near.fetch(cid, [far.wire.me], job=JOB, max_bytes=len(data)) == data
        assert sent[far.wire.me] < 2 * CHUNK_BYTES


async def test_each_reason_is_told_apart(autojump_clock: MockClock) -> None:
    async with data_world() as world:
        near, far = await world.node(1, quota_bytes=MIB), await world.node(2)
        big, stranger = noise(2 * MIB), NodeId(b"\5" * 32)
        cid = await holding(far, big, near.wire.me)
        secret = await holding(far, noise(10), stranger)
        gone = await holding(far, noise(11), near.wire.me)
        far.store.drop(gone)

        async def cause(cid: str, node: NodeId, max_bytes: int = 4 * MIB) -> FetchCause:
            with pytest.raises(NotFetched) as failed:
                await near.fetch(cid, [node], job=JOB, max_bytes=max_bytes)
            assert cid in str(failed.value)
            return next(cause for cause in FetchCause if cause.value in str(failed.value))

        assert await cause(cid, far.wire.me, MIB) is FetchCause.TOO_LARGE
        assert await cause(secret, far.wire.me) is FetchCause.REFUSED
        assert await cause(gone, far.wire.me) is FetchCause.ABSENT
        assert await cause(cid, stranger) is FetchCause.UNREACHABLE
        with pytest.raises(NotFetched, match="no peer is known to have"):
            await near.fetch(cid, [near.wire.me], job=JOB, max_bytes=len(big))
        with pytest.raises(LocalError) as full:
            await near.fetch(cid, [far.wire.me], job=JOB, max_bytes=len(big))
        assert full.value.field == "disk"
        held = await near.store.put(noise(100), until_ms=LATER_MS)
        assert await cause(held, far.wire.me, 99) is FetchCause.TOO_LARGE


async def test_many_blobs_of_one_node_wait_for_one_another(autojump_clock: MockClock) -> None:
    async with data_world() as world:
        near, far = await world.node(1), await world.node(2)
        blobs = [noise(300_000, seed) for seed in range(40)]
        cids = [await holding(far, data, near.wire.me) for data in blobs]
        async with trio.open_nursery() as nursery:
            for cid in cids:
                nursery.start_soon(lambda cid=cid: near.bring(cid, [far.wire.me], job=JOB, max_bytes=MIB))
        assert [await near.store.read(cid) for cid in cids] == blobs


async def test_two_jobs_fetch_the_same_blob_at_once(autojump_clock: MockClock) -> None:
    async with data_world() as world:
        near, far = await world.node(1), await world.node(2)
        data = noise(8 * MIB)
        cid = await holding(far, data, near.wire.me)
        async with trio.open_nursery() as nursery:
            for _ in range(2):
                nursery.start_soon(lambda: near.bring(cid, [far.wire.me], job=JOB, max_bytes=len(data)))
        assert await near.store.read(cid) == data


async def test_a_fetched_blob_goes_when_no_contract_needs_it(autojump_clock: MockClock) -> None:
    async with data_world() as world:
        near, far = await world.node(1), await world.node(2)
        cids = [await holding(far, noise(10, seed), near.wire.me) for seed in range(2)]
        for cid in cids:
            await near.bring(cid, [far.wire.me], job=JOB, max_bytes=10)
        near.grant(cids[1], [], job=JOB, until_ms=LATER_MS)
        await trio.sleep(FETCHED_KEPT_S + 1)
        near.store.room()
        assert [near.store.size(cid) for cid in cids] == [None, 10]


async def test_what_later_jobs_need_is_not_fetched_again(autojump_clock: MockClock) -> None:
    async with data_world() as world:
        near, far = await world.node(1), await world.node(2)
        cid = await holding(far, noise(MIB), near.wire.me)
        assert await near.lend(cid, [far.wire.me], job=JOB, max_bytes=MIB, keep_cached=True) == noise(MIB)
        await trio.sleep(FETCHED_KEPT_S + 1)
        near.store.room()
        assert await near.lend(cid, [], job=JOB, max_bytes=MIB) == noise(MIB)


async def test_who_reads_little_gets_it_in_part(autojump_clock: MockClock, tmp_path: Path) -> None:
    async with data_world() as world:
        near, far = await world.node(1, shelf=FolderStorage(tmp_path)), await world.node(2)
        small, large = noise(WHOLE_MAX_BYTES), noise(WHOLE_MAX_BYTES + 1)
        cid = await holding(far, small, near.wire.me)
        lent = await near.lend_part(cid, [far.wire.me], job=JOB, download=lambda bring: bring())
        assert isinstance(lent, BlobFile) and lent.bring is None
        assert near.store.size(cid) == len(small)
        cid = await holding(far, large, near.wire.me)
        sent = watched(world)
        lent = await near.lend_part(cid, [far.wire.me], job=JOB, download=lambda bring: bring())
        assert isinstance(lent, BlobFile) and lent.bring is not None
        await lent.bring([40, 64])
        assert sent[far.wire.me] < (HEADER_CHUNKS + 3) * CHUNK_BYTES
        read = lent.path.read_bytes()
        assert read[40 * CHUNK_BYTES : 41 * CHUNK_BYTES] == large[40 * CHUNK_BYTES : 41 * CHUNK_BYTES]
        assert not any(read[41 * CHUNK_BYTES : 42 * CHUNK_BYTES])
        assert await near.fetch(cid, [far.wire.me], job=JOB, max_bytes=len(large)) == large
