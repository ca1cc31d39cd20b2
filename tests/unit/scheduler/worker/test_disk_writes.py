"""A worker writes checkpoints for jurors only if there are any, and keeps them only until they have been paid."""

import pytest
import trio

from cyxnode.executor.inprocess.simulated import SimulatedCompute
from support.market.deal_world import open_deals


async def test_the_checkpoints_of_a_paid_instalment_are_deleted_while_the_next_is_computed(autojump_clock):
    async with open_deals() as world:
        worker = world["worker"]
        worker.compute.unit_s = 20
        deal = await world.start(instalments=3, unit_s=20)
        await deal.until(lambda contract: contract.claims)
        assert deal.job in worker.compute.checkpoints
        await deal.until(lambda contract: contract.paid_units)
        await trio.sleep(10)
        assert len(worker.reached("worked")) == 1
        assert deal.job not in worker.compute.checkpoints


@pytest.mark.parametrize("min_jury", [0, 3])
async def test_the_session_of_each_instalment_knows_whether_there_is_a_jury(autojump_clock, monkeypatch, min_jury):
    open_work = SimulatedCompute.work
    orders = []
    monkeypatch.setattr(SimulatedCompute, "work", lambda self, order: orders.append(order) or open_work(self, order))
    async with open_deals() as world:
        deal = await world.start(instalments=3, min_jury=min_jury)
        await deal.outcome()
    assert [order.has_jury for order in orders] == [bool(min_jury)] * 3
