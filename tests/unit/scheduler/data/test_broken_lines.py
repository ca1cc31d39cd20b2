"""Transfers between peers continue where a broken connection has left them."""

from collections import Counter
from types import SimpleNamespace

import pytest
import trio

from cyxnode.p2p.store.store import BlobStore
from cyxnode.protocol.limits.data import FETCHED_KEPT_S
from cyxnode.protocol.messages.deal import ShowRequest
from cyxnode.protocol.tree import STATE, PartHashes, ShownState, Tree, leaf_hash, part_hash
from cyxnode.scheduler.contract.state_transfer import fetch_state, serve_states
from cyxnode.scheduler.wire.protocols import SHOW
from support.hubs.slow_hub import AllMembers, SlowHub
from support.market.data_world import JOB, LATER_MS, MIB, data_world, holding, noise

SIZE = 8 * MIB


async def slow_pair(world, bytes_per_s):
    """Return a receiver, a sender with this uplink, and the bytes that each has sent."""
    receiver = await world.node(1)
    sender = await world.node(2)
    sent_bytes = Counter()
    world.network.uplinks[sender.wire.me] = bytes_per_s
    world.network.traffic = lambda kind, node, peer, topic, data: sent_bytes.update({node: len(data)})
    return receiver, sender, sent_bytes


async def restart_router(world, node, after_s):
    await trio.sleep(after_s)
    world.network.partition([[node]])
    await trio.sleep(90)
    world.network.heal()


async def test_a_members_slow_upload_resumes_after_a_disconnect(autojump_clock):
    async with data_world() as world:
        receiver, sender, sent_bytes = await slow_pair(world, MIB // 4)
        receiver.wire.members = AllMembers()
        cid = await holding(sender, noise(SIZE), receiver.wire.me)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(restart_router, world, sender.wire.me, 25)
            assert await receiver.fetch(cid, [sender.wire.me], job=JOB, max_bytes=SIZE) == noise(SIZE)
            assert sent_bytes[sender.wire.me] < 1.3 * SIZE


async def test_a_partial_blob_outlasts_a_night_but_the_whole_one_expires(autojump_clock):
    async with data_world() as world:
        receiver, sender, sent_bytes = await slow_pair(world, 2 * MIB)
        cid = await holding(sender, noise(SIZE), receiver.wire.me)
        with trio.move_on_after(3.2):
            await receiver.bring(cid, [sender.wire.me], job=JOB)
        await trio.sleep(10 * 3_600)
        receiver.store = BlobStore(world.storages[receiver.wire.me], 64 * MIB, world.clock)
        receiver.store.room()
        await receiver.bring(cid, [sender.wire.me], job=JOB)
        assert sent_bytes[sender.wire.me] < 1.3 * SIZE
        await trio.sleep(FETCHED_KEPT_S + 1)
        receiver.store.room()
        assert receiver.store.size(cid) is None


async def test_a_peer_continues_the_download_of_a_hub(autojump_clock):
    hub = SlowHub()
    file = hub.add()
    async with data_world() as world:
        receiver, sender, sent_bytes = await slow_pair(world, 2 * MIB)
        receiver.hub.hubs = sender.hub.hubs = [hub]
        await sender.lend_hub_file(file, (), job=JOB)
        sender.grant(file.cid, {receiver.wire.me}, job=JOB, until_ms=LATER_MS)
        with trio.move_on_after(6.5):
            await receiver.lend_hub_file(file, (), job=JOB)
        hub.is_down = True
        assert await receiver.lend_hub_file(file, [sender.wire.me], job=JOB) == hub.contents[file.path]
        assert sent_bytes[sender.wire.me] < 0.3 * file.size


@pytest.mark.parametrize("break_after_s", [3.2, 7.2], ids=["first part", "second part"])
async def test_a_sampled_checkpoint_transfer_resumes_after_a_disconnect(autojump_clock, break_after_s):
    parts = {part: noise(SIZE // 2, seed) for seed, part in enumerate(STATE[:2])}
    hashes = PartHashes._make((*(part_hash(parts.get(part, b"")) for part in STATE), bytes(32), bytes(4)))
    tree = Tree([leaf_hash(hashes)] * 2)

    async def find(leaf, part, slices):
        return ShownState(parts, hashes, tree.proof(leaf))

    async def authorize(node, job):
        return find

    async with data_world() as world:
        juror, worker, sent_bytes = await slow_pair(world, MIB)
        serve_states(worker.wire, SHOW, authorize)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(restart_router, world, worker.wire.me, break_after_s)
            request = ShowRequest(JOB, 0, tuple(parts))
            claim = SimpleNamespace(root=tree.root, units=1)
            nursery.start_soon(clear_later, sent_bytes, break_after_s + 1)
            state = await fetch_state(juror.wire, juror.store, worker.wire.me, SHOW, request, claim, SIZE)
            assert state.parts == parts
            assert sent_bytes[worker.wire.me] == pytest.approx(SIZE - break_after_s * MIB, abs=MIB / 4)


async def clear_later(counter, seconds):
    await trio.sleep(seconds)
    counter.clear()
