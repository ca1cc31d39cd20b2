"""Measures whether "verified" and "private" are true in simulated private networks, where money is free.

    python benchmarks/private_networks.py [--json] [--jobs 400] [--worlds 300] [--max-concurrency N] [PART ...]

redraws: `--jobs` jobs of one instalment. Every worker fakes half its steps, judges honestly, and tries every way to
    get another draw. Two draws deliver 12.1 % of such jobs as verified, so the count must fit that rate.
hostile: `--worlds` groups of one to four providers, with queues, pauses, evictions, nights, restarts, removals, a
    stranger, and none to half of all keys hostile. No invariant may be violated, and each incomplete job of an honest
    buyer must have a known cause.
faulty: the same groups and targets. In addition, most devices slow down, crash, and lack memory and disk, and half of
    the founders switch the chain off for a night.

The exit code is 1 if a target is missed.

In `redraws`, two or three homes run two nodes each. A node fakes every second step, and reads each draw from the chain.
If a false step is drawn, it tries to repeat or replace the claim. It then closes the contract, sometimes only after the
buyer's notice, and both keys of its home bid again. One instalment is the cheater's best case.

The other groups also have partitions, and no job is submitted twice. Each has one further job, which a second process
cancels while its follower is suspended or killed, and which is not counted. Every delivered result is compared with the
true weights.

The share of 400 jobs in `redraws` scatters around the promised rate by about 1.6 percentage points. The stored result
names every incomplete job, with its seed and the message that its buyer got.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import os
import sys
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any

from reporting.store import store_result

from cyxnode.simulation.outcomes import UNEXPLAINED, add_summaries, chance_of_at_least
from cyxnode.simulation.plan import MACHINE_FAULTS, Plan
from cyxnode.simulation.report.report import Report
from cyxnode.simulation.sweep.process import report_plan

Figures = dict[str, Any]
JOBS_PER_WORLD = 10
SIGNIFICANCE = 0.01
EVENTS = ("night", "down", "away", "split", "removed", "stranger", "game", "evicted", "founder off", *MACHINE_FAULTS)
FALSE_WORK = ("redrawer", "faker", "nibbler", "colluder", "false-accuser", "trapper")


def redraw_plan(seed: int, jobs: int) -> Plan:
    """Return a world with two or three homes of two nodes each. Only three homes could offer a third draw."""
    return Plan(
        seed=seed,
        private=True,
        peers=2 + seed % 2,
        minutes=0.1,
        jobs=jobs,
        steps=200,
        requesters=1,
        decoys=0,
        cheaters=1.0,
        cheats=("redrawer",),
    )


def hostile_plan(seed: int) -> Plan:
    """Return a small group. Half of the groups draw their cheats from all, and half from those about verification."""
    rng = Random(seed)
    return Plan(
        seed=seed,
        private=True,
        peers=1 + seed % 4,
        minutes=2.0,
        jobs=3,
        requesters=rng.choice((1, 2, 3)),
        faults="default",
        haste=6.0,
        decoys=0,
        cheaters=rng.choice((0.0, 0.3, 0.5)),
        cheats=rng.choice(((), FALSE_WORK)),
        interruptions=0.2,
        long_jobs=0.15,
        nights=0.2,
        removals=0.1,
        accepts=0.5,
        unattended=0.4,
        cancellations=1,
    )


def faulty_plan(seed: int) -> Plan:
    return replace(hostile_plan(seed), machine_faults=0.7, founder_sleeps=Random(f"{seed}/sleeps").random() < 0.5)


def simulate(plans: Sequence[Plan], concurrency: int) -> list[Report]:
    """Run each plan in its own process. They are forked, because the imports take as long as a small world."""
    os.environ["PYTHONHASHSEED"] = "0"
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["cyxnode.simulation.report.report"])
    with context.Pool(concurrency, maxtasksperchild=1) as pool:
        return pool.map(report_plan, plans, chunksize=1)


def _totals(reports: Sequence[Report]) -> Figures:
    summary = add_summaries([report["honest_buyers"] for report in reports if report["jobs"]])
    return {
        "worlds": len(reports),
        "cpu_seconds": round(sum(report.get("cpu_seconds", 0) for report in reports)),
        "violated": {
            report["command"]: report["invariants_violated"] for report in reports if report["invariants_violated"]
        },
        "causes": dict(Counter(job["cause"] for job in summary["incomplete"]).most_common()),
        **summary,
    }


def redraws(options: argparse.Namespace) -> Figures:
    """Count the jobs with false weights that are delivered as verified."""
    sizes = [min(JOBS_PER_WORLD, options.jobs - first) for first in range(0, options.jobs, JOBS_PER_WORLD)]
    reports = simulate([redraw_plan(seed, size) for seed, size in enumerate(sizes)], options.max_concurrency)
    totals = _totals(reports)
    del totals["incomplete"]
    outcomes = [outcome for report in reports if report["jobs"] for outcome in report["details"]["outcomes"]]
    draws = [outcome["failed_claims"] + outcome["is_verified"] for outcome in outcomes]
    p_value = chance_of_at_least(totals["false_verified"], options.jobs)
    return {
        **totals,
        "share": totals["false_verified"] / options.jobs,
        "p_value": p_value,
        "draws": sum(draws),
        "most_draws": max(draws, default=0),
        "met": p_value >= SIGNIFICANCE and not totals["violated"],
    }


def hostile(options: argparse.Namespace, plan_of: Callable[[int], Plan] = hostile_plan) -> Figures:
    """Return the violated invariants, and the outcomes of honest buyers' jobs."""
    reports = simulate([plan_of(seed) for seed in range(options.worlds)], options.max_concurrency)
    totals = _totals(reports)
    events = Counter(kind for report in reports if report["jobs"] for _, kind, _ in report["details"]["events"])
    unexplained = totals["causes"].get(UNEXPLAINED, 0)
    return {
        **totals,
        "events": {kind: events[kind] for kind in EVENTS},
        "unexplained": unexplained,
        "met": not totals["violated"] and not unexplained,
    }


PARTS = {"redraws": redraws, "hostile": hostile, "faulty": partial(hostile, plan_of=faulty_plan)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"of {', '.join(PARTS)}; all by default")
    parser.add_argument("--jobs", type=int, default=400)
    parser.add_argument("--worlds", type=int, default=300)
    parser.add_argument("--max-concurrency", type=int, default=1)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if unknown_parts := set(options.parts) - PARTS.keys():
        parser.error(f"unknown parts: {', '.join(sorted(unknown_parts))}")
    if min(options.jobs, options.worlds, options.max_concurrency) < 1:
        parser.error("--jobs, --worlds and --max-concurrency must be at least 1")
    results = {name: PARTS[name](options) for name in options.parts or PARTS}
    store_result("private_networks", results)
    print(json.dumps(results, indent=None if options.json else 1))
    return int(not all(result["met"] for result in results.values()))


if __name__ == "__main__":
    sys.exit(main())
