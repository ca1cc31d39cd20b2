"""Two hosts with one key: when the later one leaves, the first one still hears gossip."""

from __future__ import annotations

import pytest

from cyxnode.p2p.transport import Libp2pTransport
from cyxnode.protocol.ports.transport import GossipMessage, GossipVerdict
from support.harness.patience import until
from support.network.transport_world import accept, key, subscribers

pytestmark = pytest.mark.slow


def connections(transport: Libp2pTransport) -> int:
    _, network, _, _ = transport.parts
    return sum(not one.is_closed for links in network.connections.values() for one in links)


async def test_gossip_resumes_after_a_second_host_with_the_same_key_leaves(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("cyxnode.p2p.gossip.router.GOSSIP_RESUBSCRIBE_S", 0.2)
    messages: list[bytes] = []

    def on_message(message: GossipMessage) -> GossipVerdict:
        messages.append(message.data)
        return GossipVerdict.ACCEPT

    async with (
        Libp2pTransport(key(1)).run() as peer,
        peer.subscribe("t", accept),
        Libp2pTransport(key(2)).run() as first,
        first.subscribe("t", on_message),
    ):
        await first.connect(peer.addresses()[0])
        await until(lambda: first.node_id in subscribers(peer, "t"))
        async with Libp2pTransport(key(2)).run() as later:
            async with later.subscribe("t", accept), later.subscribe("u", accept):
                await later.connect(peer.addresses()[0])
                await until(lambda: later.node_id in subscribers(peer, "u"))
            await until(lambda: later.node_id not in subscribers(peer, "u"))
        await until(lambda: connections(peer) == 1)
        await until(lambda: first.node_id in subscribers(peer, "t"))
        await peer.publish("t", b"are you there?")
        await until(lambda: b"are you there?" in messages)
