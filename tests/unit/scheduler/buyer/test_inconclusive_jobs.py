"""How a job ends for its buyer when jurors find its claims inconclusive: real nodes and the real program."""

from __future__ import annotations

from dataclasses import replace

import pytest
import trio
from msgspec.structs import replace as altered

from cyxnode.client.requester.explanation import explain
from cyxnode.executor.inprocess.simulated import SimulatedCompute, fixed_verdict
from cyxnode.protocol.ports.compute import ClaimStatus, Finding
from cyxnode.scheduler.buyer.auction.sellers import Sellers
from cyxnode.scheduler.buyer.log.blocker import JobStopped
from cyxnode.scheduler.buyer.log.job_log import read_job_logs
from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.simulation.world.world import BALANCE, open_world
from support.market.fixed_slots import cpu_slot
from support.market.node_world import PLAN, add_nodes, sample_request

pytestmark = pytest.mark.slow
PLAIN = sample_request()
BF16 = replace(PLAIN, order=altered(PLAIN.order, mixed_precision="bf16"))


@pytest.fixture(autouse=True)
def bf16_machines(monkeypatch):
    slot = replace(cpu_slot(16_000), precisions=("float32", "bf16"), mflop_per_s={"float32": 5_000, "bf16": 5_000})
    monkeypatch.setattr(SimulatedCompute, "slots", (slot,))


async def submit(says, *, one_seller=False):
    """Return the job's result, its log and the buyer's cost."""
    async with open_world(PLAN) as world:
        await add_nodes(world, 5)
        for peer in world.peers:
            peer.compute.says = says
        buyer = world.new_peer("buyer", micro_cyx=BALANCE)
        await world.open_requester(buyer, lambda update: None)
        await trio.sleep(5)
        only = Sellers(only=frozenset({world.peers[0].node_id}))
        try:
            result = await buyer.service.submit(BF16.with_terms(sellers=only) if one_seller else BF16)
        except JobStopped as error:
            result = error
        purse = await world.ledger(buyer.key).purse(buyer.node_id)
        (job_log,) = read_job_logs(buyer.journal, 9)
    return result, job_log, BALANCE - purse.balance


@pytest.mark.parametrize(("one_seller", "workers"), [(False, 2), (True, 1)])
async def test_a_job_that_stays_inconclusive_costs_nothing_and_names_float32(autojump_clock, one_seller, workers):
    result, job_log, cost = await submit(fixed_verdict(ClaimStatus.INCONCLUSIVE), one_seller=one_seller)
    assert (type(result), cost) == (JobStopped, 0) and 'precision="float32"' in result.message
    assert [one.status for one in job_log.account.money.contracts] == ["refunded"] * workers
    explanation = explain(job_log, job_log.ended_at_ms, running=False)
    assert 'precision="float32"' in " ".join((explanation.why, *explanation.advice))


async def test_another_worker_is_tried_and_paid(autojump_clock, monkeypatch):
    judge = SimulatedCompute.judge
    claims = []

    async def doubt_the_first(self, order, task, *rest):
        claims.append(task.claim)
        if task.claim == claims[0]:
            return Finding(ClaimStatus.INCONCLUSIVE, "rounding decides")
        return await judge(self, order, task, *rest)

    monkeypatch.setattr(SimulatedCompute, "judge", doubt_the_first)
    result, _, cost = await submit(None)
    assert result.phase is JobPhase.SETTLED and result.result and result.receipt
    assert [one.status for one in result.money.contracts] == [
        "refunded",
        "paid",
    ] and cost == result.money.cost_micro_cyx
