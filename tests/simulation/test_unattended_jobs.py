"""A queued or paused job ends without its buyer, and the simulator notices when a guard of that promise is removed."""

from __future__ import annotations

from dataclasses import replace

import pytest

from cyxnode.scheduler.node import Node
from cyxnode.scheduler.worker.queue.queue import JobQueue
from cyxnode.simulation.plan import Plan
from cyxnode.simulation.run import SimulationRun, run_plan
from cyxnode.simulation.unattended import ENDS_UNATTENDED
from cyxnode.simulation.world import unattended

pytestmark = pytest.mark.long

ONE_JOB = Plan(seed=1, private=True, peers=1, minutes=0.1, jobs=1, steps=800, requesters=1, decoys=0, unattended=1.0)
TWO_JOBS = replace(ONE_JOB, jobs=2, requesters=2)


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(unattended, "DISTURBANCES", ("pause",))
    monkeypatch.setattr(unattended, "DISTURBANCES_PER_JOB", 1)
    monkeypatch.setattr(unattended, "DELAY_MAX_S", 15.0)
    monkeypatch.setattr(unattended, "DURATION_S", (20.0, 20.0))
    monkeypatch.setattr(unattended, "STALL_JUDGING_PERIODS", 0.3)


def broken_promises(run: SimulationRun) -> str:
    return "\n".join(violation.text for violation in run.violations if violation.number == ENDS_UNATTENDED)


@pytest.mark.parametrize(("disturbance", "event"), [("pause", "game"), ("kill in a pause", "down")])
def test_a_running_and_a_queued_job_end_without_their_buyers(monkeypatch, disturbance, event):
    monkeypatch.setattr(unattended, "DISTURBANCES", (disturbance,))
    run = run_plan(TWO_JOBS)
    assert run.violations == []
    assert event in {kind for _, kind, _ in run.trace.events}
    assert any("queued" in job.stages for job in run.jobs)
    assert [job.unattended.has_ended for job in run.jobs] == [True, True]
    assert [contract.paid_units for contract in run.contracts] == [800, 800]


def test_a_pause_that_closes_the_contract_is_found(monkeypatch):
    monkeypatch.setattr(Node, "pause", lambda node, paused, slots: node.worker.hand_over("paused") if paused else None)
    assert "of 800 units, with its buyer away" in broken_promises(run_plan(ONE_JOB))


def test_a_queue_that_moves_only_while_the_buyer_is_online_is_found(monkeypatch):
    can_start = JobQueue._can_start

    def can_start_with_buyer(queue, ticket, group):
        return ticket.buyer in queue.records.chain.party.wire.transport.connected() and can_start(queue, ticket, group)

    monkeypatch.setattr(JobQueue, "_can_start", can_start_with_buyer)
    assert "it stalled while its buyer was away" in broken_promises(run_plan(ONE_JOB))
