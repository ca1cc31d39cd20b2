"""Whole worlds in virtual time: the invariants hold under faults, and whoever cheats."""

from __future__ import annotations

import pytest

from cyxnode.simulation.plan import Plan
from cyxnode.simulation.profits import BUYER, HONEST, JUROR, mean
from cyxnode.simulation.run import SimulationRun, run_plan

SMALL = {"peers": 6, "minutes": 1.0, "jobs": 3, "requesters": 2}


def played(seed: int, **fields: object) -> SimulationRun:
    run = run_plan(Plan(seed=seed, **(SMALL | fields)))  # type: ignore[arg-type]
    assert not run.violations, run.plan.command()
    return run


@pytest.mark.slow
def test_honest_nodes_deliver_and_earn() -> None:
    run = played(1)
    assert [job.result.phase.value for job in run.jobs if job.result is not None] == ["settled"] * 3
    profits = mean(run.profits)
    assert profits.keys() == {HONEST, JUROR, BUYER} and profits[HONEST] > profits[JUROR] > 0


@pytest.mark.slow
def test_crashes_pauses_and_splits_break_no_invariant() -> None:
    run = played(3, faults="harsh", haste=10.0)
    assert {kind for _, kind, _ in run.trace.events} >= {"down", "pause", "split"}


@pytest.mark.long
def test_the_promises_hold_when_three_quarters_are_hostile() -> None:
    run = played(2, peers=4, jobs=2, cheaters=0.75, cheats=("false-accuser", "early-closer"), faults="default")
    assert any(node.lost_deposits_micro_cyx for node in run.nodes) and not any(one.spent for one in run.contracts)


@pytest.mark.long
def test_absent_jurors_cost_no_deposit() -> None:
    run = played(3, jobs=2, absent=0.25)
    assert any(kind == "absent" for _, kind, _ in run.trace.events)
    assert [job.result.phase.value for job in run.jobs] == ["settled"] * 2
    assert not any(node.lost_deposits_micro_cyx for node in run.nodes)


@pytest.mark.slow
def test_a_decoy_shows_who_approves_unseen() -> None:
    run = played(1, peers=5, minutes=0.2, jobs=1, decoys=1, cheaters=0.2, cheats=("blind-juror",))
    assert [detail for _, kind, detail in run.trace.events if kind == "decoy"] == ["approved by 1 of 5"]
