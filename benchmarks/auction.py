"""The auction against a central matcher, on the same seeded jobs and nodes.

    .venv/bin/python benchmarks/auction.py [--json] [--only SCENARIO...]

The auction runs on real nodes in the simulator, with intercontinental latencies and no faults. The matcher sees all
nodes, runs every 5 s, and gives each job the best free one by the auction's own ranking. It pays no network delay, only
the time that a real node needs from an award to the start. Its jobs are pooled over ten phases of its timer. Under
load, both begin in the state that the matcher reaches after half an hour.

`price_of_central` compares the mean price of the work, `wait_of_central` the 95th percentile of the time from
submission to start, and `sold_of_central` the number of jobs sold. Each is the worst of the scenarios.
"""

from __future__ import annotations

import math
import multiprocessing
import os
import sys
from collections.abc import Sequence
from concurrent.futures import ProcessPoolExecutor
from statistics import fmean

from auction_parts.matcher import INTERVAL_S, Overheads, match
from auction_parts.real_nodes import run_auctions
from auction_parts.scenario import Scenario, SoldJob
from reporting.command import parse_options, report_figures

SCENARIOS = {
    "loaded_300": Scenario(nodes=300, jobs=100, buyers=24, load=0.8),
    "bursts_300": Scenario(nodes=300, jobs=48, buyers=24, burst=24, burst_interval_s=10),
    "idle_300": Scenario(nodes=300, jobs=12, buyers=4, load=0.05),
    "loaded_100": Scenario(nodes=100, jobs=100, buyers=24, load=0.8),
    "bursts_100": Scenario(nodes=100, jobs=48, buyers=24, burst=24, burst_interval_s=10),
    "idle_100": Scenario(nodes=100, jobs=12, buyers=4, load=0.05),
    "loaded_20": Scenario(nodes=20, jobs=150, buyers=24, load=0.8),
    "bursts_20": Scenario(nodes=20, jobs=36, buyers=12, burst=12, burst_interval_s=150),
    "idle_20": Scenario(nodes=20, jobs=12, buyers=4, load=0.05),
}
CALIBRATION = Scenario(nodes=8, jobs=6, buyers=6, burst=6)
WARM_UP_S = 1_800.0
PHASES = 10


def p95_wait_s(jobs: Sequence[SoldJob]) -> float:
    return sorted(job.wait_s for job in jobs)[math.ceil(0.95 * len(jobs)) - 1]


def measure_overheads() -> Overheads:
    return run_auctions(CALIBRATION, [0.0] * CALIBRATION.nodes, until_ended=True).overheads


def compare(scenario: Scenario, overheads: Overheads) -> dict[str, float]:
    """Return the figures of one scenario."""
    busy_s = [-math.inf] * scenario.nodes
    match(scenario, scenario.earlier_arrivals_s(WARM_UP_S), busy_s, overheads, -WARM_UP_S)
    central_jobs = [
        job
        for phase in range(PHASES)
        for job in match(scenario, scenario.arrivals_s(), list(busy_s), overheads, INTERVAL_S * (phase + 0.5) / PHASES)
    ]
    observations = run_auctions(scenario, busy_s)
    auction_jobs = list(observations.sold.values())
    return {
        "price": fmean(job.price for job in auction_jobs) / fmean(job.price for job in central_jobs),
        "wait": p95_wait_s(auction_jobs) / p95_wait_s(central_jobs),
        "sold": len(auction_jobs) * PHASES / len(central_jobs),
        "wait_s": p95_wait_s(auction_jobs),
        "job_kb_per_node": fmean(observations.received_bytes.values()) / scenario.jobs / 1_000,
    }


def main() -> int:
    options = parse_options(__doc__, SCENARIOS)
    os.environ["PYTHONHASHSEED"] = "0"  # In the processes below, the seed then determines a run.
    with ProcessPoolExecutor(mp_context=multiprocessing.get_context("spawn"), max_tasks_per_child=1) as pool:
        overheads = pool.submit(measure_overheads).result()
        futures = {name: pool.submit(compare, SCENARIOS[name], overheads) for name in options.only}
        results = {name: future.result() for name, future in futures.items()}
    figures = {f"{name}_{key}": value for name, result in results.items() for key, value in result.items()}
    if results.keys() == SCENARIOS.keys():
        figures["price_of_central"] = max(result["price"] for result in results.values())
        figures["wait_of_central"] = max(result["wait"] for result in results.values())
        figures["sold_of_central"] = min(result["sold"] for result in results.values())
    upper_limits = {"price_of_central": 1.03, "wait_of_central": 1.0}
    return report_figures("auction", figures, {"sold_of_central": 1.0}, upper_limits, as_json=options.json)


if __name__ == "__main__":
    sys.exit(main())
