"""A node with many connections closes the idle ones, and keeps those that it needs."""

from __future__ import annotations

import pytest
import trio

from cyxnode.p2p.admission import trimming
from cyxnode.p2p.limits.transport import INBOUND_CONNECTIONS_MAX, PEERS_CONNECTED_MAX
from cyxnode.scheduler.wire.protocols import PROGRESS, UPDATE
from support.harness.patience import HANG_S, until
from support.network.reach_world import reach_world, through
from support.network.transport_world import ECHO, SINK, echo, forwards, memory_world, star

TOPIC = "cyx/1/jobs/trimming"


def trim_everything(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trimming, "TRIM_WATERMARKS", {0: 0.5})
    monkeypatch.setattr(trimming, "TRIM_INTERVAL_S", 0.1)


async def test_idle_connections_are_closed_to_admit_new_peers(autojump_clock) -> None:
    async with memory_world() as world:
        node, regular = await star(world, 2)
        node.serve(ECHO, echo)
        visitors = [await world.start(3 + number) for number in range(2 * INBOUND_CONNECTIONS_MAX)]
        for visitor in visitors:
            await visitor.connect(node.addresses()[0])
            assert regular.node_id in node.connected()
            await regular.request(node.node_id, ECHO, b"", timeout_s=1)
            await trio.sleep(0.2)
        await trio.sleep(600)
        assert node.connected() == {peer.node_id for peer in (regular, *visitors[1 - PEERS_CONNECTED_MAX :])}


async def test_mesh_streams_and_contracts_are_kept(world, monkeypatch: pytest.MonkeyPatch) -> None:
    node, neighbour, uploader, worker, buyer, idler = await star(world, 6)
    node.serve_stream(SINK, lambda stream: stream.receive())
    node.serve(PROGRESS, echo)
    buyer.serve(UPDATE, echo)
    async with world.joined([node, neighbour], TOPIC):
        await until(lambda: forwards(node, neighbour, TOPIC))
        await uploader.open_stream(node.node_id, SINK)
        await worker.request(node.node_id, PROGRESS, b"", timeout_s=HANG_S)
        await node.request(buyer.node_id, UPDATE, b"", timeout_s=HANG_S)
        trim_everything(monkeypatch)
        latecomer = await world.start(7)
        await latecomer.connect(node.addresses()[0])
        await until(lambda: not idler.connected() and not latecomer.connected())
        await until(lambda: len(node.connected()) <= 4)
        assert node.connected() == {peer.node_id for peer in (neighbour, uploader, worker, buyer)}


@pytest.mark.slow
async def test_reservations_and_circuits_are_needed_at_both_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cyxnode.p2p.reach.upgrade.UPGRADE_TRIES_MAX", 0)
    async with reach_world(relays=1, public=1, hidden=1) as ((relay,), (caller,), (hidden,)):
        await caller.connect(through(hidden)[0])
        assert relay._reaching.needed_peers() == {caller.node_id, hidden.node_id}
        assert caller._reaching.needed_peers() == hidden._reaching.needed_peers() == {relay.node_id}
        await caller.disconnect(hidden.node_id)
        await until(lambda: relay._needed_peers() == {hidden.node_id} and not caller._needed_peers())
