"""A cheat gains only by pay for work that is significantly above the honest run's."""

import importlib
from pathlib import Path

import pytest

from cyxnode.simulation.plan import Plan


def report(pay, fees=0, cost=0):
    node = {"work_pay_micro_cyx": pay, "work_profit_micro_cyx": pay - cost, "profit_micro_cyx": pay - cost + fees}
    return {"details": {"nodes": [node]}, "invariants_violated": []}


@pytest.mark.parametrize(
    ("reports", "is_paid_more", "profits_more"),
    [
        ([report(100, fees=50, cost=60)] * 3, False, False),
        ([report(pay, cost=60) for pay in (100, 200, 130)], False, False),
        ([report(pay, cost=60) for pay in (120, 125, 130)], True, True),
        ([report(100, cost=cost) for cost in (29, 30, 31)], False, True),
        ([report(1_000, cost=60)], False, False),
    ],
    ids=["jurors' fees", "noise", "higher pay", "skipped work", "one seed"],
)
def test_a_gain_needs_significantly_more_pay(monkeypatch, reports, is_paid_more, profits_more):
    monkeypatch.syspath_prepend(Path(__file__).parents[3] / "benchmarks")
    plans = [Plan(seed, peers=1, cheaters=1.0, cheats=("faker",)) for seed in range(len(reports))]
    result = importlib.import_module("promises").compare(plans, [report(100, cost=60)] * len(reports), reports)
    assert result["gain"] > 0
    assert (result["is_paid_more"], result["profits_more"]) == (is_paid_more, profits_more)
