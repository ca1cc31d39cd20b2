"""Whole worlds on the real Solana program: hiding and false token counts lose money, absent jurors cost no stake."""

from __future__ import annotations

import pytest

from cyxnode.simulation.plan import Plan
from cyxnode.simulation.profits import JUROR, mean
from cyxnode.simulation.run import run_plan

SMALL = {"peers": 8, "minutes": 1.0, "requesters": 2}


@pytest.mark.parametrize(
    "cheat",
    [
        pytest.param("overcharger", marks=pytest.mark.slow),
        pytest.param("padder", marks=pytest.mark.slow),
        pytest.param("withholder", marks=pytest.mark.long),
        pytest.param("withdrawer", marks=pytest.mark.long),
    ],
)
def test_the_cheater_loses_money_and_the_job_is_done_elsewhere(cheat):
    run = run_plan(Plan(seed=12, jobs=1, cheaters=1 / 8, cheats=(cheat,), **SMALL))  # it is the cheapest node
    profits = mean(run.profits)
    assert not run.violations and profits[cheat] < 0 < profits[JUROR]
    assert [job.result.phase.value for job in run.jobs] == ["settled"]


@pytest.mark.long
def test_a_claim_that_most_jurors_stay_away_from_costs_no_stake():
    run = run_plan(Plan(seed=3, jobs=2, absent=0.6, **SMALL))
    assert not run.violations and sum(kind == "absent" for _, kind, _ in run.trace.events) >= 5
    assert any(node.worked_s for node in run.nodes) and min(node.earned_micro_cyx for node in run.nodes) == 0
