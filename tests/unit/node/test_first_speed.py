"""A group's new node quotes with its own speed."""

from unittest.mock import AsyncMock

import trio

from cyxnode.node import first_speed
from cyxnode.protocol.limits.trade import REFERENCE_MFLOP_PER_S
from support.market.queue_world import shared_machine


async def test_buyers_learn_the_speed_of_a_new_node_which_is_measured_once(autojump_clock, monkeypatch):
    monkeypatch.setattr(first_speed, "measure_throughput", AsyncMock(side_effect=[13_000]))
    async with shared_machine() as machine:
        machine.node.leaser.throughput.measured(REFERENCE_MFLOP_PER_S)
        buyer = await machine.buyer("ann")
        for _ in range(2):
            await first_speed.measure_new_node(machine.node, None)
        await trio.sleep(5)
        await buyer.service.presence.exchange.survey()
        assert buyer.service.presence.alive()[machine.provider.node_id].mflop_per_s == 13_000
