"""A refused request is retried if the refusal is a NotReady, whatever its message says."""

from __future__ import annotations

import random

import pytest

from cyxnode.p2p.memory.network import MemoryNetwork
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.p2p.sharing.messages import HostFailure
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import NotReady, Refusal, RevokedInvite
from cyxnode.scheduler.wire.wire import Wire
from cyxnode.simulation.world.clock import VirtualClock


@pytest.mark.parametrize(
    ("refusal", "is_retried"),
    [(NotReady("reworded"), True), (RevokedInvite("revoked"), False), (Refusal("not yet: wait"), False)],
)
async def test_only_an_early_request_is_retried(autojump_clock, refusal, is_retried):
    network = MemoryNetwork(random.Random(1))
    keys = [KeyPair(bytes([number]) * 32) for number in (1, 2)]
    client, server = (MemoryTransport(network, key.node_id) for key in keys)
    requests = []

    async def refuse(_peer, payload):
        requests.append(payload)
        raise refusal

    server.serve("/test", refuse)
    async with network.run(), client.run(), server.run():
        await client.connect(server.addresses()[0])
        with pytest.raises(Refusal, match=f"^{refusal}$") as caught:
            await Wire(client, keys[0], bytes(32), VirtualClock()).deliver(keys[1].node_id, "/test", b"request")
    assert type(caught.value) is type(refusal)
    assert (len(requests) > 1) == is_retried


def test_the_type_and_the_wire_form_survive_a_shared_host():
    error = HostFailure.of(NotReady("any wording")).error()
    assert isinstance(error, NotReady) and str(error) == "any wording"
