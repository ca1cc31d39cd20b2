"""Simulation runs in which buyers and workers sleep, detach and restart."""

from __future__ import annotations

import pytest

from cyxnode.scheduler.buyer.log.phases import JobPhase
from cyxnode.simulation.plan import Plan
from cyxnode.simulation.run import run_plan
from cyxnode.simulation.world.interruptions import KINDS, interruption_of

pytestmark = pytest.mark.long


def test_every_job_is_bought_once_and_whole():
    plan = Plan(seed=1671, peers=6, minutes=1, jobs=5, requesters=5, decoys=0, interruptions=1.0, long_jobs=0.3)
    assert {interruption_of(plan, number).kind for number in range(plan.jobs)} == set(KINDS)
    run = run_plan(plan)
    assert run.violations == []
    assert [job.result.phase for job in run.jobs] == [JobPhase.SETTLED] * plan.jobs
    assert any(contract.claims > 1 for contract in run.contracts)
