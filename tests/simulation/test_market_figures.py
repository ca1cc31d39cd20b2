"""A run's prices, waiting times and earnings agree with the chain, with and without a price rule."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

import pytest
from rich.console import Console

from cyxnode.protocol.contract.accounts import Contract
from cyxnode.protocol.units import base58
from cyxnode.simulation.cheaters.recruiting import CHEATS
from cyxnode.simulation.plan import Plan, machine, rule_followers
from cyxnode.simulation.report.market import RULE_GROUPS, run_row
from cyxnode.simulation.report.report import report_of
from cyxnode.simulation.report.terminal import show_report
from cyxnode.simulation.run import SimulationRun, run_plan
from cyxnode.simulation.world.world import STAKE, World

MANUAL = (Path(__file__).parents[2] / "docs/internals/simulation.md").read_text()
RULE = """
calls = 0

def price(job, node, market):
    global calls
    calls += 1
    if calls == 2:
        raise ValueError("[second] call")
    return node.cost
"""


@pytest.fixture(scope="module")
def worlds() -> list[World]:
    """Receive the world of `run`, whose chain stays readable."""
    return []


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory, worlds: list[World]) -> SimulationRun:
    """Run three jobs of one buyer, who finds two of four providers selling a job for the cost of one second."""
    rule = tmp_path_factory.mktemp("rule") / "rule.py"
    rule.write_text(RULE)
    plan = Plan(0, peers=4, minutes=0.1, jobs=3, requesters=1, steps=60, decoys=0, price_rule=str(rule), rule_share=0.5)
    return run_plan(plan, prepare=worlds.append)


def contracts_won(run: SimulationRun, name: str) -> list[Contract]:
    short_id = next(node.short for node in run.nodes if node.name == name)
    return [contract for contract in run.contracts if base58(contract.worker).startswith(short_id)]


@pytest.mark.slow
def test_prices_are_those_of_the_contracts(run: SimulationRun) -> None:
    report = report_of(run)
    low, middle, high = sorted(contract.terms.work_price / 1e6 for contract in run.contracts)
    assert (report["sold"], report["invariants_violated"]) == (3, [])
    assert [report["price_cyx"][key] for key in ("min", "p50", "max")] == [low, middle, high]
    assert report["price_cyx"]["mean"] == pytest.approx((low + middle + high) / 3, abs=1e-6)
    assert report["price_cyx_per_tflop"]["max"] == pytest.approx(high / (60 * 250e6 / 1e12))


@pytest.mark.slow
async def test_earnings_are_what_the_providers_gained_on_the_chain(run: SimulationRun, worlds: list[World]) -> None:
    providers = report_of(run)["providers"]
    earnings = sum(provider["earnings_cyx"] for provider in providers)
    assert sum(contract.terms.work_price for contract in run.contracts) < earnings * 1e6
    assert earnings * 1e6 <= sum(contract.spent for contract in run.contracts)
    for number, provider in enumerate(providers):
        node = run.nodes[number]
        peer = worlds[0].peers[number]
        purse = await worlds[0].ledger(peer.key).purse(peer.node_id)
        assert purse is not None and provider["earnings_cyx"] == (purse.balance + purse.stake - STAKE) / 1e6
        hardware = machine(run.plan, number)
        assert provider["jobs_won"] == len(contracts_won(run, node.name))
        work_s = provider["jobs_won"] * 60 * 250 / hardware.mflop_per_s
        assert node.worked_s - node.replayed_s >= work_s - 0.002
        assert provider["utilisation"] == pytest.approx(node.worked_s / run.virtual_s, abs=1e-6)
        cost = 0.6 * hardware.rate * (node.worked_s + node.judged_s) / 1e6
        assert provider["profit_cyx"] == pytest.approx(provider["earnings_cyx"] - cost, abs=1e-4)


@pytest.mark.slow
def test_the_wait_includes_the_time_behind_the_buyers_earlier_jobs(run: SimulationRun) -> None:
    rows = report_of(run)["details"]["job_rows"]
    first, _, last = run.jobs
    assert rows[first.number]["buyer_queue_s"] == 0
    assert rows[last.number]["buyer_queue_s"] > first.stages["paid"] - last.at_s > 0
    for job in run.jobs:
        assert job.stages["awarded"] < job.at_s + rows[job.number]["wait_s"] <= job.stages["started"] + 0.001


@pytest.mark.slow
def test_the_wait_includes_the_time_in_a_workers_queue() -> None:
    run = run_plan(Plan(0, peers=1, minutes=0.1, jobs=2, requesters=2, steps=400, decoys=0, private=True))
    assert report_of(run)["wait_s"]["max"] > 0.9 * run.nodes[0].worked_s / 2


@pytest.mark.slow
def test_an_inference_job_is_priced_by_its_declared_work() -> None:
    run = run_plan(Plan(0, peers=1, minutes=0.1, jobs=1, requesters=1, prompt_jobs=1.0, decoys=0, private=True))
    hardware = machine(run.plan, 0)
    cyx_per_tflop = hardware.rate / hardware.mflop_per_s
    assert cyx_per_tflop / 3 < report_of(run)["price_cyx_per_tflop"]["mean"] < 3 * cyx_per_tflop


@pytest.mark.slow
def test_followers_bid_by_the_rule_and_its_failures_are_quoted(run: SimulationRun) -> None:
    report = report_of(run)
    followers = rule_followers(run.plan)
    assert [row["follows_rule"] for row in report["providers"]] == [number in followers for number in range(4)]
    costs = {f"peer{number}": machine(run.plan, number).rate * 60 // 100 / 1e6 for number in followers}
    first_job = report["details"]["job_rows"][run.jobs[0].number]
    assert first_job["price_cyx"] == pytest.approx(costs[first_job["provider"]], abs=1.5e-6)
    profits = [row["profit_cyx"] for row in report["providers"] if row["follows_rule"]]
    assert report["provider_groups"]["with_rule"]["profit_cyx"] == pytest.approx(sum(profits) / 2, abs=1e-6)
    assert list(report["rule_failures"].values()) == [2]
    console = Console(record=True, width=120)
    show_report(console, report)
    assert re.search(r"2 x .*ValueError: \[second\] call", console.export_text())


def test_a_larger_share_only_adds_followers() -> None:
    plan = Plan(3, peers=20, price_rule="rule.py")
    groups = [set(rule_followers(replace(plan, rule_share=share))) for share in (0.0, 0.25, 0.5, None)]
    assert list(map(len, groups)) == [0, 5, 10, 20]
    assert len(rule_followers(replace(plan, rule_share=0.01))) == 1
    assert groups[1] < groups[2] != set(range(10))
    assert set(rule_followers(replace(plan, rule_share=0.5, gpus=0.5, cheaters=0.5))) == groups[2]


@pytest.mark.slow
def test_the_manual_names_the_keys_of_all_rows(run: SimulationRun) -> None:
    report = report_of(run)
    keys = {*run_row(report), *report["providers"][0], *report["details"]["job_rows"][0], *report["price_cyx"]}
    assert {key for key in keys if f"`{key}`" not in MANUAL and not key.startswith(RULE_GROUPS)} == set()


def test_the_manual_explains_every_cheating_strategy() -> None:
    roles = dict(re.findall(r"^\| `([\w-]+)` \| (worker|juror|buyer|any node) \| .+\. \|$", MANUAL, re.MULTILINE))
    assert {name: role == "buyer" for name, role in roles.items()} == {name: CHEATS[name].buys for name in CHEATS}


@pytest.mark.slow
def test_a_slow_rule_loses_the_job_that_a_quick_one_wins_and_the_report_says_so(tmp_path: Path) -> None:
    def play(seconds: float) -> tuple[int, int, bool]:
        rule = tmp_path / "rule.py"
        rule.write_text(f"import time\ndef price(job, node, market):\n    time.sleep({seconds})\n    return 0.001\n")
        plan = Plan(
            0, peers=4, minutes=0.1, jobs=1, requesters=1, steps=20, decoys=0, price_rule=str(rule), rule_share=0.25
        )
        report = report_of(run_plan(plan))
        console = Console(record=True, width=200)
        show_report(console, report)
        jobs_won = sum(row["jobs_won"] for row in report["providers"] if row["follows_rule"])
        return jobs_won, run_row(report)["rule_slow_calls"], "too slow to win" in console.export_text()

    assert play(0) == (1, 0, False)
    assert play(0.6) == (0, 1, True)
