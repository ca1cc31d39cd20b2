"""A node that cannot be dialled finds a relay whose address it was never given."""

from contextlib import AsyncExitStack

import pytest

from cyxnode.bootstrap.discovery import DiscoveryModes, open_discovery
from cyxnode.client.world import SystemClock, SystemRandomness
from cyxnode.p2p.relay import quota
from cyxnode.scheduler.node import open_presence
from cyxnode.scheduler.wire.wire import Wire
from support.harness.patience import until
from support.network.reach_world import ECHO, key, reach_world, through

pytestmark = pytest.mark.long


async def test_a_node_that_a_full_relay_refuses_gets_a_reservation_at_another(monkeypatch):
    monkeypatch.setattr(quota, "RELAY_RESERVATIONS_MAX", 1)
    async with reach_world(hidden=2, joined=False) as ((first, second), _, (early, late)), AsyncExitStack() as stack:
        await early.connect(first.addresses()[0])
        await until(lambda: early.reach_report.relays)
        for transport, number in ((first, 1), (second, 2), (late, 22)):
            wire = Wire(transport, key(number), bytes(32), SystemClock())
            bootstrap = () if transport is first else first.addresses()
            presence = await stack.enter_async_context(open_presence(wire, SystemRandomness(), bootstrap))
            modes = DiscoveryModes(serves=transport is not late, relays=transport is not late)
            await stack.enter_async_context(open_discovery(transport, presence, modes))
            if transport is late:  # Like a node that has enough peers, it does not walk the DHT for more.
                monkeypatch.setattr(type(presence.connections), "has_few_peers", False)
        await until(lambda: late.reach_report.relays)
        assert late.reach_report.relays == (second.node_id,)
        early.learn(late.node_id, through(late))
        assert await early.request(late.node_id, ECHO, b"hello", timeout_s=60) == b"hello"
