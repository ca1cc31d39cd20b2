"""Whole simulation runs in virtual time: the invariants hold under faults and cheating."""

from __future__ import annotations

from dataclasses import replace

import pytest
from rich.console import Console

from cyxnode.simulation.plan import Plan
from cyxnode.simulation.profits import BUYER, HONEST, JUROR, mean
from cyxnode.simulation.report.report import report_of
from cyxnode.simulation.report.terminal import show_report
from cyxnode.simulation.run import SimulationRun, run_plan
from cyxnode.simulation.world.world import World

SMALL = {"peers": 6, "minutes": 1.0, "jobs": 3, "requesters": 2}


def checked_run(seed: int, **fields: object) -> SimulationRun:
    run = run_plan(Plan(seed=seed, **(SMALL | fields)))  # type: ignore[arg-type]
    assert not run.violations, run.plan.command()
    return run


@pytest.mark.slow
def test_honest_nodes_deliver_and_earn() -> None:
    run = checked_run(1, minutes=0.3, steps=400)
    assert [job.result.phase.value for job in run.jobs if job.result is not None] == ["settled"] * 3
    profits = mean(run.profits)
    assert profits.keys() == {HONEST, JUROR, BUYER} and profits[HONEST] > profits[JUROR] > 0
    assert all(job["price_micro_cyx"] for job in report_of(run)["details"]["jobs"])


@pytest.mark.slow
def test_crashes_pauses_and_splits_break_no_invariant() -> None:
    run = checked_run(3, faults="harsh", haste=10.0)
    assert {kind for _, kind, _ in run.trace.events} >= {"down", "pause", "split"}


@pytest.mark.long
def test_the_promises_hold_when_three_quarters_are_hostile() -> None:
    run = checked_run(2, peers=4, jobs=2, cheaters=0.75, cheats=("false-accuser", "early-closer"), faults="default")
    assert any(node.lost_deposits_micro_cyx for node in run.nodes) and not any(one.spent for one in run.contracts)
    console = Console(record=True, width=120)
    show_report(console, report_of(replace(run, nodes=[replace(node, cheat="") for node in run.nodes])))
    output = console.export_text()
    assert f"cost honest workers {sum(node.lost_deposits_micro_cyx for node in run.nodes):,} micro-CYX" in output
    assert "too few to compare" in output


@pytest.mark.slow
def test_a_large_world_begins_with_sharded_presence(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("simulation.run", "scheduler.presence.cells"):
        monkeypatch.setattr(f"cyxnode.{module}.CELL_NODES_MAX", 3)
    topics = set[str]()

    def record_topics(world: World) -> None:
        world.network.traffic = lambda kind, sender, receiver, topic, data: topics.add(topic)

    run = run_plan(Plan(seed=1, peers=6, minutes=0.1, jobs=1, requesters=1, steps=20), prepare=record_topics)
    assert not run.violations and report_of(run)["paid"] == 1
    assert {topic.rpartition("/")[2][:2] for topic in topics if "/presence/" in topic} == {"2-"}


@pytest.mark.long
def test_absent_jurors_cost_no_deposit() -> None:
    run = checked_run(3, jobs=2, steps=400, absent=0.25)
    assert any(kind == "absent" for _, kind, _ in run.trace.events)
    assert [job.result.phase.value for job in run.jobs] == ["settled"] * 2
    assert not any(node.lost_deposits_micro_cyx for node in run.nodes)


@pytest.mark.slow
def test_a_decoy_exposes_a_juror_that_approves_without_verifying() -> None:
    run = checked_run(1, peers=5, minutes=0.2, jobs=1, steps=200, decoys=1, cheaters=0.2, cheats=("blind-juror",))
    assert [detail for _, kind, detail in run.trace.events if kind == "decoy"] == ["approved by 1 of 5"]
