"""Whole worlds in virtual time: the laws hold whoever cheats, and cheating earns less than honest work."""

from __future__ import annotations

import pytest

from cyxnode.simulation.cheaters.decoys import TREASURY
from cyxnode.simulation.cheaters.recruiting import CHEATS
from cyxnode.simulation.plan import Plan
from cyxnode.simulation.profits import BUYER, HONEST, JUROR, against, mean, summed
from cyxnode.simulation.run import Run, run_plan

SMALL = {"peers": 8, "minutes": 1.0, "jobs": 3, "requesters": 2}
SEEDS = 6
LOSE_EVERY_JOB = ("withholder", "withdrawer", "overcharger", "padder")  # test_evidence_worlds.py has them


def played(seed: int, **fields: object) -> Run:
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
def test_crashes_pauses_and_splits_cost_nobody_its_stake() -> None:
    run = played(3, faults="harsh", haste=10.0)
    assert {kind for _, kind, _ in run.trace.events} >= {"down", "pause", "split"}


@pytest.mark.slow
@pytest.mark.parametrize("cheat", ["endless-juror", "jumper", "two-faced"])
def test_a_quarter_cheats(cheat: str) -> None:
    """One of each trade: jurors who look for ever once cost every worker its stake."""
    run = played(2, cheaters=0.5 if CHEATS[cheat].desk is not None else 0.25, cheats=(cheat,))
    assert cheat in run.profits


@pytest.mark.slow
def test_who_delivers_rubbish_wins_no_buyer_twice() -> None:
    """However cheap it is, the job goes on elsewhere and is done."""
    run = played(23, cheaters=0.25, cheats=("rubbish",))  # the two cheapest of eight
    assert [job.result.phase.value for job in run.jobs if job.result is not None] == ["settled"] * 3


@pytest.mark.slow
def test_who_signs_without_a_look_earns_by_it_until_somebody_looks() -> None:
    """One juror alone, so nobody else helps it to carry a false claim; and jobs enough that somebody asks it."""
    alone = {"peers": 7, "jobs": 6, "cheaters": 1 / 7, "cheats": ("blind-juror",)}
    before, after = (mean(played(1, decoys=decoys, **alone).profits) for decoys in (0, 3))
    assert before["blind-juror"] > 0 > after["blind-juror"]
    assert after[JUROR] > 0 and after[TREASURY] > 0


@pytest.mark.long
@pytest.mark.parametrize(
    "cheat",
    [
        name if name == "faker" else pytest.param(name, marks=pytest.mark.soak)
        for name in CHEATS
        if name not in LOSE_EVERY_JOB
    ],
)
def test_no_kind_of_cheater_earns_more_than_honest_work(cheat: str) -> None:
    share = 0.5 if CHEATS[cheat].desk is not None else 0.25
    runs = [played(seed, cheaters=share, cheats=(cheat,), decoys=SMALL["jobs"]) for seed in range(SEEDS)]
    assert not against(summed(run.profits for run in runs))
