"""Worlds whose buyers and workers sleep, detach and restart, and the law that watches over their jobs."""

from __future__ import annotations

import pytest

from cyxnode.scheduler.chronicle.phases import JobPhase
from cyxnode.scheduler.purchase.result import Result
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
    assert any("stages" in job.result.receipt for job in run.jobs)


def test_the_law_notices_a_buyer_that_takes_a_stage_for_the_whole_job(monkeypatch):
    monkeypatch.setattr(Result, "leaves_rest", lambda self, contract: False)
    run = run_plan(Plan(seed=1, peers=4, minutes=0.2, jobs=1, requesters=1, decoys=0, long_jobs=1.0))
    (violation,) = run.violations
    assert violation.number == 9 and "its receipt covers" in violation.text
