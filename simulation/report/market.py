"""The flat rows that describe a run's market: one per job, one per provider, and one for the run.

docs/internals/simulation.md explains the keys.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from statistics import fmean
from typing import Any

from ...protocol.limits.shared import MICRO
from ..cheaters.decoys import TREASURY
from ..run import JobContract, SimulationRun

Row = dict[str, Any]
MFLOP_PER_TFLOP = 1_000_000
PROVIDER_METRICS = ("earnings_cyx", "profit_cyx", "jobs_won", "utilisation")
RULE_GROUPS = ("with_rule", "without_rule")
RUN_METRICS = (
    "sold_share",
    "price_cyx",
    "price_cyx_per_tflop",
    "wait_s",
    "wait_p95_s",
    "buyer_queue_s",
    *PROVIDER_METRICS,
    *(f"{group}_{metric}" for group in RULE_GROUPS for metric in PROVIDER_METRICS),
    "rule_gain_cyx",
)


def price_per_tflop(contract: JobContract) -> float:
    """Return a contract's work price in CYX per TFLOP, which is comparable between jobs of different sizes."""
    return round(contract.work_price_micro_cyx / MICRO / (contract.work_mflop / MFLOP_PER_TFLOP), 6)


def job_rows(run: SimulationRun) -> list[Row]:
    """Return one row per job. Its provider, price and wait are those of its first contract, or None if it is unsold."""
    contracts = defaultdict[int, list[JobContract]](list)
    for contract in run.job_contracts:
        contracts[contract.job_number].append(contract)
    rows = []
    for job in sorted(run.jobs, key=lambda job: job.number):
        first = next(iter(contracts[job.number]), None)
        rows.append(
            {
                "job": job.number,
                "buyer": job.requester,
                "arrival_s": round(job.at_s, 3),
                "sold": first is not None,
                "phase": job.phase,
                "contracts": len(contracts[job.number]),
                "provider": first and first.provider,
                "price_cyx": first and first.work_price_micro_cyx / MICRO,
                "price_cyx_per_tflop": first and price_per_tflop(first),
                "wait_s": first and round(first.started_at_s - job.at_s, 3),
                "buyer_queue_s": job.buyer_queue_s and round(job.buyer_queue_s, 3),
            }
        )
    return rows


def provider_rows(run: SimulationRun) -> list[Row]:
    """Return one row per node, including the treasury's."""
    jobs_won = Counter(contract.provider for contract in run.job_contracts)
    return [
        {
            "provider": node.name,
            "follows_rule": node.follows_rule,
            "strategy": node.cheat,
            "earnings_cyx": node.earned_micro_cyx / MICRO,
            "profit_cyx": node.profit_micro_cyx / MICRO,
            "jobs_won": jobs_won[node.name],
            "utilisation": round(node.worked_s / run.virtual_s, 6) if run.virtual_s else 0.0,
        }
        for node in run.nodes
    ]


def provider_groups(providers: list[Row]) -> dict[str, Row]:
    """Return the means per provider of all, of those with the price rule, and of those without it.

    The treasury's node is in no group, because its profit includes the network's fees.
    """
    sellers = [row for row in providers if row["strategy"] != TREASURY]
    return {
        "all": _means(sellers),
        "with_rule": _means([row for row in sellers if row["follows_rule"]]),
        "without_rule": _means([row for row in sellers if not row["follows_rule"]]),
    }


def _means(providers: list[Row]) -> Row:
    means = {name: round(fmean(row[name] for row in providers), 6) if providers else None for name in PROVIDER_METRICS}
    return {"providers": len(providers), **means}


def run_row(report: dict[str, Any]) -> Row:
    """Return the row of a run's report. A run that crashed has the same keys, with None for its figures."""
    has_results = "details" in report
    return {
        "seed": report["seed"],
        "jobs": report["jobs"] if has_results else None,
        "sold": report.get("sold"),
        "paid": report.get("paid"),
        **dict.fromkeys(RUN_METRICS),
        **(_run_metrics(report) if has_results else {}),
        "rule_failures": sum(report["rule_failures"].values()) if has_results else None,
        "violations": len(report["invariants_violated"]),
        "trace_hash": report["trace_hash"],
        "command": report["command"],
        "rule_slow_calls": report.get("rule_slow_calls"),
    }


def _run_metrics(report: dict[str, Any]) -> Row:
    groups = report["provider_groups"]
    with_rule, without_rule = (groups[group]["profit_cyx"] for group in RULE_GROUPS)
    return {
        "sold_share": round(report["sold"] / report["jobs"], 6) if report["jobs"] else None,
        **{name: report[name]["mean"] for name in ("price_cyx", "price_cyx_per_tflop", "wait_s", "buyer_queue_s")},
        "wait_p95_s": report["wait_s"]["p95"],
        **{metric: groups["all"][metric] for metric in PROVIDER_METRICS},
        **{f"{group}_{metric}": groups[group][metric] for group in RULE_GROUPS for metric in PROVIDER_METRICS},
        "rule_gain_cyx": None if None in (with_rule, without_rule) else round(with_rule - without_rule, 6),
    }
