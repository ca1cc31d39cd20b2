"""How a job ends for its buyer when jurors find its claims inconclusive: real nodes and the real program."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio
from msgspec.structs import replace as altered

from cyxnode.client.requester.explanation import explain
from cyxnode.executor.inprocess.simulated import SimulatedCompute, always
from cyxnode.protocol.contract.statements import Kind
from cyxnode.protocol.ports.compute import Finding
from cyxnode.protocol.slots import cpu_slot
from cyxnode.scheduler.chronicle.chronicle import read_chronicles
from cyxnode.scheduler.chronicle.phases import JobPhase
from cyxnode.scheduler.sale.sellers import Sellers
from cyxnode.simulation.world.world import BALANCE, STAKE, open_world
from node_world import PLAN, add_nodes, wish

pytestmark = pytest.mark.slow
PLAIN = wish()
BF16 = replace(PLAIN, order=altered(PLAIN.order, mixed_precision="bf16"))


@pytest.fixture(autouse=True)
def bf16_machines(monkeypatch):
    slot = replace(cpu_slot(16_000), precisions=("float32", "bf16"), mflop_per_s={"float32": 5_000, "bf16": 5_000})
    monkeypatch.setattr(SimulatedCompute, "slots", (slot,))


async def submit(says, *, one_seller=False):
    """The job's result and chronicle, what its buyer has lost, and the least that any node has gained."""
    async with open_world(PLAN) as world:
        await add_nodes(world, 8)
        for peer in world.peers:
            peer.compute.says = says
        buyer = world.new_peer("buyer", micro_cyx=BALANCE)
        await world.open_requester(buyer, lambda news: None)
        await trio.sleep(5)
        only = Sellers(only=frozenset({world.peers[0].node_id}))
        result = await buyer.service.submit(replace(BF16, sellers=only) if one_seller else BF16)
        await trio.sleep(10)
        purses = [await world.ledger(peer.key).purse(peer.node_id) for peer in (buyer, *world.peers)]
        ours, *theirs = (purse.balance + purse.stake for purse in purses)
        (told,) = read_chronicles(buyer.journal, 9)
    return result, told, BALANCE - ours, min(theirs) - STAKE


@pytest.mark.parametrize(("one_seller", "phase", "verdicts"), [(False, JobPhase.FAILED, 2), (True, JobPhase.UNSOLD, 1)])
async def test_a_job_that_stays_inconclusive_costs_the_fees_and_names_float32(
    autojump_clock, one_seller, phase, verdicts
):
    result, told, lost, least = await submit(always(Kind.INCONCLUSIVE, 3), one_seller=one_seller)
    assert (result.phase, result.result) == (phase, None) and 'precision="float32"' in result.reason
    assert [(one.ending, one.cost) for one in told.paid] == [("inconclusive", 3 * BF16.fee)] * verdicts
    assert lost == 3 * BF16.fee * verdicts and least >= 0
    said = explain(told, told.ended_at_ms, running=False)
    assert f"it cost {lost / 10**6:.6f} CYX" in said.why and 'precision="float32"' in said.advice[0]


async def test_another_worker_is_tried_and_paid(autojump_clock):
    workers = []

    async def doubt_the_first(contract):
        await trio.sleep(1)
        workers.append(contract.worker)
        return Finding(Kind.INCONCLUSIVE, 3, "") if contract.worker == workers[0] else Finding(Kind.RIGHT, 0, "")

    result, told, lost, least = await submit(doubt_the_first)
    assert result.phase is JobPhase.SETTLED and result.result and result.receipt
    assert [one.ending for one in told.paid] == ["inconclusive", "paid"]
    assert lost == sum(one.cost for one in told.paid) and least >= 0
    assert any("1 of its claims inconclusive" in note for note in explain(told, 0, running=False).notes)
