"""The auction against two central matchers and against itself with liars, on the same seeded jobs and nodes.

    .venv/bin/python benchmarks/auction.py [--json] [--only MARKET...]

The auction runs on real nodes in the simulator, with intercontinental latencies and no faults. A matcher sees all
nodes, and gives each job the best free one by the auction's own ranking. The prompt one runs every 0.2 s, and the other
every 5 s. Neither pays a network delay, only the median time that a real node needs from an award to the start. Their
jobs are pooled over ten phases of their timers. Under load, each begins in the state that it reaches after half an
hour, and the auction in that of the prompt one.

A market's figure is the mean over its seeds, and the key that ends in `_margin` is half its 95 % confidence interval
(Student's t). Each of these is that of the worst market:

    price_of_prompt_central   the mean price of the work, against the prompt matcher
    wait_beyond_central_s     the 95th percentile of the time from submission to start, less the prompt matcher's
    worst_wait_s              that percentile itself; `worst_award_s` is the one until the winner hears its award
    price_with_liars          the mean price if a tenth of the keys bid falsely or late, against none
    sold_with_liars           the number of jobs sold in that case, and `wait_with_liars_s` their percentile
    worst_job_kb_per_node     the traffic on the market topic
    price_of_central, wait_of_central, sold_of_central    ratios to the matcher that runs every 5 s

MARKETS has the sizes and seeds of the four markets. The loaded one gets its jobs at random times over four to five
minutes, which is more than five times a job's mean duration. The jobs have one size, and the providers' prices for it
differ by up to 24 times. The RPC endpoint is ideal. The matchers' time from an award to the start is that of a node
among eight, about 0.5 s. Liars use the ten strategies of `simulation/cheaters/bidders.py` in turn: nine kinds of false
bidder are further keys, and a late bidder is one of the providers.

In the stored result, the bursts among 20 providers have the most traffic per job and node. The loaded market has the
worst price with liars. Its six seeds cannot decide a difference of 3 %, and no larger pool is measured under load. In
the idle market, liars do not change the price.

Without load, the bidding takes about a second of the wait. In a burst, a buyer then loses a round trip for each winner
that another buyer has taken first. The jobs' data is small enough to travel with the order, and each larger blob would
add three round trips. The simulator charges one round trip for a new connection, where libp2p needs almost five. With
liars, most of the wait is for keys that fetch the order and never start.
"""

from __future__ import annotations

import math
import multiprocessing
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, replace
from statistics import fmean, stdev

from auction_parts.matcher import INTERVAL_S, PROMPT_INTERVAL_S, Overheads, match
from auction_parts.real_nodes import run_auctions
from auction_parts.scenario import Scenario, SoldJob
from reporting.command import parse_options, report_figures


@dataclass(frozen=True)
class Market:
    """A scenario, the number of its seeds, and whether each seed also runs with liars."""

    scenario: Scenario
    seeds: int
    with_liars: bool = False


MARKETS = {
    "bursts_300": Market(Scenario(nodes=300, jobs=48, buyers=24, burst=24, burst_interval_s=10), 3),
    "bursts_20": Market(Scenario(nodes=20, jobs=36, buyers=12, burst=12, burst_interval_s=150), 4),
    "loaded_36": Market(Scenario(nodes=36, jobs=160, buyers=24, load=0.8), 6, with_liars=True),
    "idle_36": Market(Scenario(nodes=36, jobs=8, buyers=4, burst=1, burst_interval_s=60), 4, with_liars=True),
}
CALIBRATION = Scenario(nodes=8, jobs=6, buyers=6, burst=6)
WARM_UP_S = 1_800.0
PHASES = 10
STUDENT_T = {2: 12.706, 3: 4.303, 4: 3.182, 5: 2.776, 6: 2.571}  # For 95 %, by the number of seeds.
WORST_FIGURES: dict[str, tuple[str, Callable[..., str]]] = {
    "price_of_prompt_central": ("prompt_price", max),
    "wait_beyond_central_s": ("wait_beyond_s", max),
    "worst_wait_s": ("wait_s", max),
    "worst_award_s": ("award_s", max),
    "price_with_liars": ("liars_price", max),
    "sold_with_liars": ("liars_sold", min),
    "wait_with_liars_s": ("liars_wait_s", max),
    "worst_job_kb_per_node": ("job_kb_per_node", max),
    "price_of_central": ("price", max),
    "wait_of_central": ("wait", max),
    "sold_of_central": ("sold", min),
}
LOWER_LIMITS = {"sold_of_central": 1.0}
UPPER_LIMITS = {
    "price_of_prompt_central": 1.03,
    "price_with_liars": 1.03,
    "wait_beyond_central_s": 2.0,
    "worst_job_kb_per_node": 60.0,
    "price_of_central": 1.03,
    "wait_of_central": 1.0,
}


def p95(values: Sequence[float]) -> float:
    return sorted(values)[math.ceil(0.95 * len(values)) - 1]


def p95_wait_s(jobs: Sequence[SoldJob]) -> float:
    return p95([job.wait_s for job in jobs])


def mean_price(jobs: Sequence[SoldJob]) -> float:
    return fmean(job.price for job in jobs)


def measure_overheads() -> Overheads:
    return run_auctions(CALIBRATION, [0.0] * CALIBRATION.nodes, until_ended=True).overheads


def steady_state(scenario: Scenario, overheads: Overheads, interval_s: float) -> list[float]:
    """Return until when each node is busy after a matcher has served the market for WARM_UP_S."""
    busy_s = [-math.inf] * scenario.nodes
    match(scenario, scenario.earlier_arrivals_s(WARM_UP_S), busy_s, overheads, -WARM_UP_S, interval_s)
    return busy_s


def matched_jobs(scenario: Scenario, overheads: Overheads, interval_s: float) -> list[SoldJob]:
    """Return the jobs that a matcher sells, once for each phase of its timer."""
    busy_s = steady_state(scenario, overheads, interval_s)
    first_rounds_s = [interval_s * (phase + 0.5) / PHASES for phase in range(PHASES)]
    return [
        job
        for first_round_s in first_rounds_s
        for job in match(scenario, scenario.arrivals_s(), list(busy_s), overheads, first_round_s, interval_s)
    ]


def compare(scenario: Scenario, overheads: Overheads, with_liars: bool = False) -> dict[str, float]:
    """Return the figures of one seed."""
    central_jobs = matched_jobs(scenario, overheads, INTERVAL_S)
    prompt_jobs = matched_jobs(scenario, overheads, PROMPT_INTERVAL_S)
    busy_s = steady_state(scenario, overheads, PROMPT_INTERVAL_S)
    observations = run_auctions(scenario, busy_s)
    jobs = list(observations.sold.values())
    figures = {
        "prompt_price": mean_price(jobs) / mean_price(prompt_jobs),
        "wait_beyond_s": p95_wait_s(jobs) - p95_wait_s(prompt_jobs),
        "wait_s": p95_wait_s(jobs),
        "award_s": p95([job.award_s for job in jobs]),
        "job_kb_per_node": fmean(observations.received_bytes.values()) / scenario.jobs / 1_000,
        "price": mean_price(jobs) / mean_price(central_jobs),
        "wait": p95_wait_s(jobs) / p95_wait_s(central_jobs),
        "sold": len(jobs) * PHASES / len(central_jobs),
    }
    if with_liars:
        jobs_with_liars = list(run_auctions(replace(scenario, has_liars=True), busy_s).sold.values())
        figures["liars_price"] = mean_price(jobs_with_liars) / mean_price(jobs)
        figures["liars_sold"] = len(jobs_with_liars) / len(jobs)
        figures["liars_wait_s"] = p95_wait_s(jobs_with_liars)
    return figures


def summarize(samples: Sequence[Mapping[str, float]]) -> dict[str, float]:
    """Return each figure's mean over the seeds, and half its confidence interval."""
    summary = {}
    for key in samples[0]:
        values = [sample[key] for sample in samples]
        summary[key] = fmean(values)
        summary[f"{key}_margin"] = STUDENT_T[len(values)] * stdev(values) / math.sqrt(len(values))
    return summary


def worst_figures(results: Mapping[str, Mapping[str, float]]) -> dict[str, float]:
    figures = {}
    for name, (key, worst) in WORST_FIGURES.items():
        means = {market: result[key] for market, result in results.items() if key in result}
        result = results[worst(means, key=means.__getitem__)]
        figures[name] = result[key]
        figures[f"{name}_margin"] = result[f"{key}_margin"]
    return figures


def main() -> int:
    options = parse_options(__doc__, MARKETS)
    os.environ["PYTHONHASHSEED"] = "0"  # In the processes below, the seed then determines a run.
    worker_count = max(1, (os.cpu_count() or 1) // 2)
    with ProcessPoolExecutor(worker_count, multiprocessing.get_context("spawn"), max_tasks_per_child=1) as pool:
        overheads = pool.submit(measure_overheads).result()
        futures = {
            name: [
                pool.submit(compare, replace(market.scenario, seed=seed), overheads, market.with_liars)
                for seed in range(market.seeds)
            ]
            for name, market in MARKETS.items()
            if name in options.only
        }
        results = {name: summarize([future.result() for future in seeds]) for name, seeds in futures.items()}
    figures = {f"{name}_{key}": value for name, result in results.items() for key, value in result.items()}
    if results.keys() == MARKETS.keys():
        figures |= worst_figures(results)
    return report_figures("auction", figures, LOWER_LIMITS, UPPER_LIMITS, as_json=options.json)


if __name__ == "__main__":
    sys.exit(main())
