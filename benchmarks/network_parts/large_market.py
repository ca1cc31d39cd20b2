"""The share of 200 verified jobs that settle among 1,000 simulated providers, with churn.

The jobs arrive within a minute, and each takes about ten seconds. Providers crash, sleep and leave at six times the
default rates, and 1 % of gossip is lost. The chain's endpoint has no faults.
"""

from __future__ import annotations

import json

from cyxnode.simulation.plan import NodeCrashes, NodeLeaves, NodePauses, Plan, schedule
from cyxnode.simulation.report.report import brief
from cyxnode.simulation.sweep.process import RunProcesses

PLAN = Plan(
    seed=0,
    peers=1_000,
    jobs=200,
    requesters=100,
    minutes=1,
    steps=200,
    decoys=0,
    faults="default",
    haste=6,
    endpoint="none",
)


def measure() -> dict[str, float]:
    with RunProcesses() as processes:
        report = processes.play(PLAN, lambda virtual_s, jobs: print(f"{virtual_s:.0f} s, {jobs} jobs ended", end="\r"))
    print(json.dumps(brief(report)))
    assert not report["invariants_violated"]
    outages = [event for event in schedule(PLAN) if isinstance(event.what, NodeCrashes | NodeLeaves | NodePauses)]
    return {
        "settled_of_1000_peers": report["paid"] / PLAN.jobs,
        "outages_of_1000_peers": len(outages),
        "cpu_s_of_1000_peers": report["cpu_seconds"],
    }
