"""Checks the contract's invariants in simulations, and measures what cheating, absent jurors and verification cost.

    python benchmarks/promises.py [--json] [--worlds 300] [--seeds 12] [--max-concurrency N] [PART ...]

hostile: `--worlds` worlds with real sizes, nights, restarts, a lagging RPC endpoint, and none to half of all keys
    hostile. No invariant may be violated.
cheats: each cheat of a worker on `--seeds` seeds, with 6 of 24 nodes cheating, against the same nodes in the same
    world when they are honest. No cheat's pay for work may be significantly higher, before or after machine costs.
absent: `--seeds` times four worlds in which 1 of 10 nodes vanishes while it is registered. Honest workers may lose
    0.5 % of their pay, in deposits and in claims that stay unpaid.
fees: the jobs of fees.py, with a full jury and with one of four. Verification may cost 6 % of a 30-minute GPU job.

The exit code is 1 if a target is missed.

A pool of 24 nodes is large enough for counterbids. In `cheats`, six small jobs arrive within 15 s. Pay for work covers
all keys of a node's owner, after lost deposits and without jurors' fees, which vary by chance. A cheat gains if the 95
% confidence interval of the difference, from Student's t-distribution, lies above zero.

A cheat that is seldom caught, such as `nibbler`, can seem to gain when few seeds miss its rare, large loss.
"""

from __future__ import annotations

import argparse
import json
import math
import sys
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial
from operator import sub
from statistics import mean, stdev
from typing import Any

import fees
from reporting.store import store_result

from cyxnode.simulation.cheaters.recruiting import WORKER_CHEATS, drawn
from cyxnode.simulation.plan import TOKEN_CHEATS, JurorVanishes, Plan, schedule
from cyxnode.simulation.report.curves import mean_with_interval
from cyxnode.simulation.report.report import Report
from cyxnode.simulation.sweep.process import RunProcesses
from cyxnode.simulation.sweep.sweep import run_all

Simulate = Callable[[Iterable[Plan]], list[Report]]
Figures = dict[str, Any]
HOSTILE_SHARES = (0.5, 0.375, 0.25, 0.125, 0.0)
CHEATS_MARKET = Plan(seed=0, peers=24, minutes=0.25, jobs=6, requesters=6, steps=200, decoys=0)
"""An announce invites about 16 nodes, so a third of these can win only by a counterbid."""
LOSS_MAX = 0.005


def hostile_plan(seed: int) -> Plan:
    return Plan(
        seed=seed,
        peers=8,
        minutes=2.0,
        jobs=3,
        requesters=4,
        faults="default",
        haste=3.0,
        decoys=0,
        cheaters=HOSTILE_SHARES[seed % len(HOSTILE_SHARES)],
        real_jobs=0.5,
        gpus=0.75 * (seed % 2),
        prompt_jobs=0.15,
        interruptions=0.3,
        long_jobs=0.3,
        nights=0.2,
    )


def hostile(simulate: Simulate, options: argparse.Namespace) -> Figures:
    """Run the hostile simulations, and return the invariants that they violate."""
    reports = simulate(map(hostile_plan, range(options.worlds)))
    violated = {report["command"]: report["invariants_violated"] for report in reports if report["invariants_violated"]}
    counts = {name: sum(report.get(name, 0) for report in reports) for name in ("jobs", "paid")}
    return {"worlds": len(reports), **counts, "violated": violated, "met": not violated}


def cheats(simulate: Simulate, options: argparse.Namespace) -> Figures:
    """Return what each cheat gains over honest work, in micro-CYX per cheating node."""
    base = [replace(CHEATS_MARKET, seed=seed) for seed in range(options.seeds)]
    honest: dict[bool, list[Report]] = {}
    results: Figures = {}
    for name in options.cheat or WORKER_CHEATS:
        has_prompts = name in TOKEN_CHEATS
        honest_plans = [replace(plan, prompt_jobs=float(has_prompts)) for plan in base]
        if has_prompts not in honest:
            honest[has_prompts] = simulate(honest_plans)
        plans = [replace(plan, cheaters=0.25, cheats=(name,)) for plan in honest_plans]
        results[name] = compare(plans, honest[has_prompts], simulate(plans))
    is_met = not any(
        result["is_paid_more"] or result["profits_more"] or result["violated"] for result in results.values()
    )
    return {**results, "met": is_met}


def compare(plans: Sequence[Plan], honest_reports: Sequence[Report], reports: Sequence[Report]) -> Figures:
    """Compare the nodes that cheat in `plans` with the same nodes in the honest runs of the same seeds.

    `gain` includes jurors' fees, which change by chance. `pay_gain` and `work_profit_gain` do not.
    """

    def amounts(runs: Sequence[Report], key: str) -> list[float]:
        return [_cheaters_mean(plan, report, key) for plan, report in zip(plans, runs, strict=True)]

    def gains(key: str) -> list[float]:
        return list(map(sub, amounts(reports, key), amounts(honest_reports, key)))

    profit_gains = gains("profit_micro_cyx")
    pay_gains = gains("work_pay_micro_cyx")
    work_profit_gains = gains("work_profit_micro_cyx")
    return {
        "honest_profit": round(mean(amounts(honest_reports, "profit_micro_cyx"))),
        "gain": round(mean(profit_gains)),
        "standard_error": round(_standard_error(profit_gains)),
        "honest_pay": round(mean(amounts(honest_reports, "work_pay_micro_cyx"))),
        "pay_gain": round(mean(pay_gains)),
        "pay_standard_error": round(_standard_error(pay_gains)),
        "is_paid_more": _is_significant_gain(pay_gains),
        "work_profit_gain": round(mean(work_profit_gains)),
        "work_profit_standard_error": round(_standard_error(work_profit_gains)),
        "profits_more": _is_significant_gain(work_profit_gains),
        "violated": [report["command"] for report in reports if report["invariants_violated"]],
    }


def _standard_error(gains: Sequence[float]) -> float:
    return stdev(gains) / math.sqrt(len(gains)) if len(gains) > 1 else 0.0


def _is_significant_gain(gains: Sequence[float]) -> bool:
    """Return whether the 95 % confidence interval of the mean lies above zero. One seed has no interval."""
    low = mean_with_interval(gains)["low"]
    return low is not None and low > 0


def _nodes(report: Report) -> list[Figures]:
    if "details" not in report:
        raise RuntimeError(f"{report['command']} crashed: {report['invariants_violated']}")
    return list(report["details"]["nodes"])


def _cheaters_mean(plan: Plan, report: Report, key: str) -> float:
    """Return the mean of an amount in `report` over the nodes that cheat in `plan`."""
    return mean(_nodes(report)[index][key] for index in drawn(plan, plan.peers, buys=False))


def absent(simulate: Simulate, options: argparse.Namespace) -> Figures:
    """Return the pay that honest workers lose in simulations where exactly one juror vanishes."""
    plans = list[Plan]()
    seed = 0
    while len(plans) < 4 * options.seeds:
        seed += 1
        plan = Plan(seed=seed, peers=10, minutes=4.0, jobs=8, decoys=0, absent=0.1, long_jobs=0.3)
        if sum(isinstance(event.what, JurorVanishes) for event in schedule(plan)) == 1:
            plans.append(plan)
    reports = simulate(plans)
    nodes = [node for report in reports for node in _nodes(report)]
    pay = sum(node["pay_micro_cyx"] for node in nodes)
    loss = sum(node["lost_deposits_micro_cyx"] + node["unpaid_micro_cyx"] for node in nodes)
    violated = [report["command"] for report in reports if report["invariants_violated"]]
    return {
        "worlds": len(plans),
        "pay_micro_cyx": pay,
        "lost_micro_cyx": loss,
        "lost_share": loss / pay,
        "violated": violated,
        "met": loss <= LOSS_MAX * pay and not violated,
    }


def verification(simulate: Simulate, options: argparse.Namespace) -> Figures:
    results = {gpus: fees.measure_all(options.job or fees.STEP_MS, 30.0, gpus) for gpus in (fees.GPUS, 5)}
    figures = {f"{name} among {gpus} GPUs": result for gpus, jobs in results.items() for name, result in jobs.items()}
    return {**figures, "met": fees.meets_targets(figures)}


PARTS = {"hostile": hostile, "cheats": cheats, "absent": absent, "fees": verification}


def _simulate(concurrency: int, cpu_seconds: list[float], plans: Iterable[Plan]) -> list[Report]:
    with RunProcesses(quiet=True) as worlds:
        reports = [report for _, report in run_all(worlds, plans, concurrency)]
    cpu_seconds += [report.get("cpu_seconds", 0.0) for report in reports]
    return reports


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"of {', '.join(PARTS)}; all by default")
    parser.add_argument("--worlds", type=int, default=300)
    parser.add_argument("--seeds", type=int, default=12)
    parser.add_argument("--cheat", action="append", choices=WORKER_CHEATS, help="only this cheat; repeatable")
    parser.add_argument("--job", action="append", choices=list(fees.STEP_MS), help="only this job; repeatable")
    parser.add_argument("--max-concurrency", type=int, default=1)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if unknown_parts := set(options.parts) - PARTS.keys():
        parser.error(f"unknown parts: {', '.join(sorted(unknown_parts))}")
    if min(options.worlds, options.seeds, options.max_concurrency) < 1:
        parser.error("--worlds, --seeds and --max-concurrency must be at least 1")
    results: dict[str, Figures] = {}
    for name in options.parts or PARTS:
        cpu_seconds = list[float]()
        results[name] = PARTS[name](partial(_simulate, options.max_concurrency, cpu_seconds), options)
        results[name] |= {"cpu_seconds": round(sum(cpu_seconds))} if cpu_seconds else {}
        if not options.json:
            print(name, *(f"  {key}: {value}" for key, value in results[name].items()), sep="\n", flush=True)
    store_result("promises", results, cheat=options.cheat, job=options.job)
    if options.json:
        print(json.dumps(results))
    return int(not all(result["met"] for result in results.values()))


if __name__ == "__main__":
    sys.exit(main())
