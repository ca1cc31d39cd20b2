"""The small mesh and its offers, in memory and over libp2p, and the simulator's count of their bytes."""

from __future__ import annotations

from cyxnode.p2p.patches import quiet as libp2p_quiet  # noqa: F401 -- before anything of libp2p

# isort: split

from collections import Counter
from contextlib import AsyncExitStack
from random import Random

import pytest
import trio
from libp2p.pubsub.pb import rpc_pb2
from trio.testing import MockClock

from cyxnode.p2p.gossip import router
from cyxnode.p2p.gossip.spreading import PendingOffers, peers_to_graft
from cyxnode.p2p.limits.transport import GOSSIP_FEW_PEERS, GOSSIP_GRAFTS, GOSSIP_OFFER_AFTER_S
from cyxnode.p2p.memory import framing
from cyxnode.p2p.memory.network import MemoryNetwork
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.protocol.ports.transport import GossipVerdict
from support.harness.patience import until
from support.network.gossip_world import TOPIC, frame, signed, village
from support.network.transport_world import hearing, key


def test_a_peer_in_backoff_is_replaced_by_one_other() -> None:
    """If a node then grafted all remaining peers, its later prunes would make its neighbours do the same for ever."""
    peers = [bytes([number]) for number in range(GOSSIP_FEW_PEERS + 1)]
    first, second = peers_to_graft(peers, TOPIC, b"secret", bytes)
    grafts = peers_to_graft(peers[::-1], TOPIC, b"secret", bytes, {first})
    assert len(grafts) == GOSSIP_GRAFTS and second in grafts and first not in grafts


def test_a_message_is_offered_once_to_peers_that_may_lack_it() -> None:
    offers = PendingOffers[int, str]()
    subscribers = {TOPIC: ["mesh", "offering", "other"]}.__getitem__
    offers.add(TOPIC, 1, {"mesh"}, 0.0)
    offers.record_holder(TOPIC, [1, 2], "offering")
    assert offers.take(subscribers, GOSSIP_OFFER_AFTER_S / 2) == {}
    assert offers.take(subscribers, GOSSIP_OFFER_AFTER_S) == {"other": {TOPIC: [1]}}
    assert not offers


@pytest.mark.parametrize("count", [1, 3, 400])
def test_simulated_frames_have_the_size_of_real_ones(count: int) -> None:
    message = signed(key(1), bytes(50 * count), 1)
    ids = [message.from_id + message.seqno] * count
    for size, fields in (
        (framing.message_size(TOPIC, 50 * count), {"publish": [message]}),
        (framing.subscription_size(TOPIC), {"subscriptions": [{"subscribe": True, "topicid": TOPIC}]}),
        (framing.graft_size(TOPIC), {"control": {"graft": [{"topicID": TOPIC}]}}),
        (framing.prune_size(TOPIC), {"control": {"prune": [{"topicID": TOPIC, "backoff": 1}]}}),
        (framing.ihave_size(TOPIC, count), {"control": {"ihave": [{"topicID": TOPIC, "messageIDs": ids}]}}),
        (framing.iwant_size(count), {"control": {"iwant": [{"messageIDs": ids}]}}),
    ):
        assert framing.frame_size(size) == 30 + len(frame(rpc_pb2.RPC(**fields)))  # with yamux and Noise


@pytest.mark.parametrize(("honest_count", "copies_min"), [(60, 2.5), (20, 0.5)])
async def test_all_honest_nodes_get_few_copies(autojump_clock: MockClock, honest_count: int, copies_min: float) -> None:
    """The other nodes stay in the mesh, but pass nothing on."""
    messages = []
    frames = Counter[str]()
    async with MemoryNetwork(Random(1)).run() as network, AsyncExitStack() as stack:
        nodes = [MemoryTransport(network, key(number + 1).node_id) for number in range(60)]
        for index, node in enumerate(nodes):
            await stack.enter_async_context(node.run())
            validator = hearing(messages) if index < honest_count else lambda _: GossipVerdict.IGNORE
            await stack.enter_async_context(node.subscribe(TOPIC, validator))
        for index, node in enumerate(nodes):
            for step in (1, 7, 17, 22, 25, 28):
                await node.connect(nodes[index - step].addresses()[0])
        network.traffic = lambda kind, *_: frames.update([kind])
        await nodes[0].publish(TOPIC, b"award")
        await trio.sleep(10)
        assert len(messages) == honest_count - 1
        assert copies_min < (frames["gossip"] + frames["duplicate"]) / len(nodes) < 3.2


async def test_unchanged_subscriptions_are_counted_every_five_minutes(autojump_clock: MockClock) -> None:
    times_s = []

    def record(kind, sender, receiver, topic, data):
        if (kind, topic) == ("control", ""):
            times_s.append(round(trio.current_time(), -1))

    async with MemoryNetwork(Random(1)).run() as network:
        node, peer = (MemoryTransport(network, key(number).node_id) for number in (1, 2))
        async with node.run(), peer.run(), node.subscribe(TOPIC, hearing([])):
            await node.connect(peer.addresses()[0])
            network.traffic = record
            for _ in range(70):
                await node.publish(TOPIC, b"heartbeat")
                await trio.sleep(10)
            assert times_s == [0, 300, 600]


@pytest.mark.slow
@pytest.mark.parametrize("fast", [True, False])
async def test_offers_carry_a_message_without_any_mesh(monkeypatch: pytest.MonkeyPatch, fast: bool) -> None:
    monkeypatch.setattr(router, "peers_to_graft", lambda *_: [])
    async with village() as place:
        author, middle, reader, latecomer = [await place.member(number, fast=fast) for number in range(1, 5)]
        middle.pubsub.router.mcache.shift = lambda: None  # Messages stay recent, however slow the machine is.
        for member in (author, reader):
            await member.node.connect(middle.node.addresses()[0])
        await until(lambda: len(middle.pubsub.peer_topics.get(TOPIC, ())) == 2 and author.pubsub.peer_topics)
        await author.node.publish(TOPIC, b"award")
        await until(lambda: reader.data == [b"award"] and not middle.pubsub.router._offers)
        await latecomer.node.connect(middle.node.addresses()[0])
        await until(lambda: latecomer.data == [b"award"])


@pytest.mark.slow
async def test_a_hub_grafts_few_peers_and_serves_all_that_graft_it() -> None:
    async with village() as place:
        hub, *leaves = [await place.member(number) for number in range(1, GOSSIP_FEW_PEERS + 4)]
        for leaf in leaves:
            await leaf.node.connect(hub.node.addresses()[0])
        hub_router = hub.pubsub.router
        await until(
            lambda: (len(hub_router.grafted[TOPIC]), len(hub_router.mesh[TOPIC])) == (GOSSIP_GRAFTS, len(leaves))
        )
