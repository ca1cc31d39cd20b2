"""Floods of hostile traffic do not stop the market."""

from __future__ import annotations

import random
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from cyxnode.executor.inprocess.simulated import POOL
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.envelope.gossip import trade_topic
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.simulation.plan import Plan, machine
from cyxnode.simulation.world.buyers import SimulatedBuyer
from cyxnode.simulation.world.market_job import MarketJob
from cyxnode.simulation.world.world import BALANCE, STAKE, open_world
from support.network.flooders import FLOODS, Flooder, flood

PEERS = 4


async def _live(flooder: Flooder, task_status: Any) -> None:
    async with flooder.transport.run():
        task_status.started()
        await trio.sleep_forever()


@pytest.mark.long
async def test_ten_flooders_at_once_do_not_stop_a_job(autojump_clock: MockClock) -> None:
    """All kinds of flood in FLOODS run concurrently for the whole job."""
    async with open_world(Plan(seed=1, peers=PEERS, steps=100)) as world:
        for number in range(PEERS):
            world.peers.append(world.new_peer(f"peer{number}", machine(world.plan, number), micro_cyx=STAKE))
            await world.start(world.peers[-1])
        buyer = SimulatedBuyer(world, world.new_peer("requester", micro_cyx=BALANCE))
        await buyer.open()
        await trio.sleep(20)
        transports = [peer.node.party.wire.transport for peer in world.peers if peer.node is not None]
        for number, act in enumerate(FLOODS):
            key = KeyPair(bytes([number + 1]) * 32)
            flooder = Flooder(
                key=key,
                transport=MemoryTransport(world.network, key.node_id),
                genesis=world.cluster.genesis_hash,
                victims=[address for transport in transports for address in transport.addresses()],
                topics=[trade_topic(POOL)],
                rng=random.Random(number),
                blob=cid_of(b"of nobody"),
            )
            await world.nursery.start(_live, flooder)
            world.nursery.start_soon(flood, flooder, act)
        await trio.sleep(10)
        record = MarketJob(0, "requester", trio.current_time())
        await buyer.submit(record)
        assert record.result is not None and record.result.phase.value == "settled", record
