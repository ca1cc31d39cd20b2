"""The list of a market's providers is complete when all have answered, and not after a fixed time."""

from contextlib import asynccontextmanager

import pytest
import trio

from cyxnode.client.network.survey import find_providers
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.peers.exchange import PeerExchange
from cyxnode.scheduler.peers.service import PresenceService
from cyxnode.scheduler.wire.wire import Wire
from cyxnode.simulation.world.world import open_world
from support.market.node_world import PLAN, add_nodes

pytestmark = pytest.mark.slow
WAIT_S = 8.0


@asynccontextmanager
async def market(node_count):
    async with open_world(PLAN) as world:
        await add_nodes(world, node_count)
        await trio.sleep(5)
        ports = world.ports(world.new_peer("observer"))
        wire = Wire(ports.transport, ports.key, world.cluster.genesis_hash, ports.clock)
        async with ports.transport.run():
            yield world, PresenceService(wire, ports.randomness, world.bootstrap, None)


async def seconds_to_find(presence, jurors, wait_s=WAIT_S):
    start_s = trio.current_time()
    await find_providers(presence, jurors, wait_s)
    return trio.current_time() - start_s


async def test_it_ends_with_the_last_answer_and_has_the_nodes_that_are_no_jurors(autojump_clock):
    async with market(3) as (world, presence):
        assert await seconds_to_find(presence, {world.peers[0].node_id}) < 1
        assert presence.alive().keys() == {peer.node_id for peer in world.peers}


async def test_it_waits_for_a_slow_peer_that_alone_knows_a_node(autojump_clock, monkeypatch):
    async with market(3) as (world, presence):
        juror, slow, hidden = (peer.node_id for peer in world.peers)
        ask = PeerExchange.ask
        apply_records = PeerExchange._apply_records

        async def ask_slowly(self, peer, *arguments, **options):
            await trio.sleep(2 if self is presence.exchange and peer == slow else 0)
            return await ask(self, peer, *arguments, **options)

        def hide_node(self, peer, records):
            if self is presence.exchange and peer not in (slow, hidden):
                records.pop(hidden, None)
            apply_records(self, peer, records)

        monkeypatch.setattr(PeerExchange, "ask", ask_slowly)
        monkeypatch.setattr(PeerExchange, "_apply_records", hide_node)
        assert 2 < await seconds_to_find(presence, {juror}) < WAIT_S
        assert hidden in presence.alive()


@pytest.mark.parametrize(("node_count", "jurors"), [(0, set()), (1, {NodeId(bytes(32))})])
async def test_an_empty_market_or_a_missing_juror_takes_the_whole_wait(autojump_clock, node_count, jurors):
    async with market(node_count) as (_, presence):
        assert await seconds_to_find(presence, jurors) == pytest.approx(WAIT_S, abs=0.01)
        assert len(presence.alive()) == node_count


async def test_a_node_that_starts_during_the_wait_is_found(autojump_clock):
    async with market(0) as (world, presence), trio.open_nursery() as nursery:

        async def start_later():
            await trio.sleep(3)
            await add_nodes(world, 1)

        nursery.start_soon(start_later)
        assert 3 < await seconds_to_find(presence, set(), 60) < 60
        assert len(presence.alive()) == 1
