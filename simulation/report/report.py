"""Builds the report of a run, which is the JSON output of `cyxnode sim run` and the source of its plots.

All figures are counted, not estimated. `messages` and `bytes` cover the gossip and streams that peers received, with
gossip's copies, control messages and framing. Latencies are in virtual milliseconds and work is in virtual seconds.
`profits` are means per node and category in micro-CYX, computed from `totals`. `details` holds the data that only the
plots need.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict
from statistics import fmean
from typing import Any

from ...protocol.limits.shared import MICRO
from ...scheduler.buyer.log.phases import JobPhase
from ..cheaters.decoys import TREASURY
from ..outcomes import summarize
from ..profits import mean
from ..run import SimulationRun
from ..world.market_job import MarketJob
from .market import job_rows, price_per_tflop, provider_groups, provider_rows

EVENTS_MAX = 50_000  # events of the timeline that a report keeps
CRASHED = 0  # The number of the invariant that a crashed run violates.
Report = dict[str, Any]


def percentile(values: Sequence[float], share: float) -> float | None:
    """Return the nearest-rank percentile, or None if there are no values."""
    if not values:
        return None
    ordered = sorted(values)
    return ordered[max(0, min(len(ordered) - 1, -(-len(ordered) * round(share * 1000) // 1000) - 1))]


def spread(values: Sequence[float]) -> dict[str, float | int | None]:
    """Return the count of the values and their 50th, 90th and 99th percentiles."""
    percentiles = {f"p{round(share * 100)}": percentile(values, share) for share in (0.5, 0.9, 0.99)}
    return {
        "count": len(values),
        **{name: None if value is None else round(value, 1) for name, value in percentiles.items()},
    }


def distribution(values: Sequence[float]) -> dict[str, float | None]:
    """Return the count of the values, their mean, extremes and percentiles, to six decimals."""
    shares = {"min": 0.0, "p50": 0.5, "p90": 0.9, "p95": 0.95, "p99": 0.99, "max": 1.0}
    figures = {"mean": fmean(values) if values else None} | {name: percentile(values, shares[name]) for name in shares}
    return {"count": len(values)} | {
        name: None if value is None else round(value, 6) for name, value in figures.items()
    }


def gini(amounts: Sequence[float]) -> float:
    """Return the Gini coefficient, from 0 (equal amounts) to nearly 1. Losses count as zero."""
    ordered = sorted(max(0.0, amount) for amount in amounts)
    total = sum(ordered)
    count = len(ordered)
    if total <= 0:
        return 0.0
    weighted = sum(rank * amount for rank, amount in enumerate(ordered, 1))
    return round(2 * weighted / (count * total) - (count + 1) / count, 4)


def report_of(run: SimulationRun) -> Report:
    """Return the full report of a run, including its details."""
    jobs = [_job(record) for record in sorted(run.jobs, key=lambda market_job: market_job.number)]
    market_jobs = job_rows(run)
    messages = sum(node.messages for node in run.nodes)
    volume = sum(node.volume for node in run.nodes)
    return {
        "seed": run.plan.seed,
        "trace_hash": run.trace.digest(),
        "jobs": len(jobs),
        "paid": sum(job["paid"] for job in jobs),
        "refunded": sum(job["refunded"] for job in jobs),
        **_market(run, market_jobs),
        "honest_buyers": summarize(run.plan.seed, run.outcomes),
        "cheaters": dict(sorted(Counter(node.cheat for node in run.nodes if node.cheat not in ("", TREASURY)).items())),
        "profits": mean(run.profits),
        "totals": {kind: list(total) for kind, total in sorted(run.profits.items())},
        "work_totals": {kind: list(total) for kind, total in sorted(run.work_profits.items())},
        "honest_losses_micro_cyx": {
            "deposits": sum(node.lost_deposits_micro_cyx for node in run.nodes if not node.cheat),
            "unpaid_claims": sum(node.unpaid_micro_cyx for node in run.nodes if not node.cheat),
        },
        "invariants_violated": [asdict(violation) for violation in run.violations],
        "cpu_seconds": round(run.cpu_seconds, 2),
        "virtual_seconds": round(run.virtual_s, 1),
        "time_to_award_ms": spread([job["award_ms"] for job in jobs if job["award_ms"] is not None]),
        "time_to_claim_ms": spread([job["claim_ms"] for job in jobs if job["claim_ms"] is not None]),
        "time_to_paid_ms": spread([job["paid_ms"] for job in jobs if job["paid"] and job["paid_ms"] is not None]),
        "worked_s": round(sum(node.worked_s for node in run.nodes), 1),
        "judged_s": round(sum(node.judged_s for node in run.nodes), 1),
        "replayed_s": round(sum(node.replayed_s for node in run.nodes), 1),
        "uploaded_mb": round(sum(node.uploaded_mb for node in run.nodes)),
        "messages": messages,
        "bytes": volume,
        "messages_per_node": spread([node.messages for node in run.nodes]),
        "bytes_per_node": spread([node.volume for node in run.nodes]),
        "topics": dict(sorted(run.trace.by_topic.items())),
        "phases": dict(sorted(Counter(job["phase"] for job in jobs).items())),
        "gini": gini([node.earned_micro_cyx for node in run.nodes]),
        "command": run.plan.command(),
        "details": {
            "plan": asdict(run.plan),
            "jobs": jobs,
            "job_rows": market_jobs,
            "outcomes": [asdict(outcome) for outcome in run.outcomes],
            "nodes": [asdict(n) for n in run.nodes],
            **_events(run),
        },
    }


def _market(run: SimulationRun, jobs: list[dict[str, Any]]) -> Report:
    """Return the prices, waiting times, utilisation and earnings of a run."""
    sold_jobs = [job for job in jobs if job["sold"]]
    providers = provider_rows(run)
    groups = provider_groups(providers)
    return {
        "sold": len(sold_jobs),
        "price_cyx": distribution([contract.work_price_micro_cyx / MICRO for contract in run.job_contracts]),
        "price_cyx_per_tflop": distribution([price_per_tflop(contract) for contract in run.job_contracts]),
        "wait_s": distribution([job["wait_s"] for job in sold_jobs]),
        "buyer_queue_s": distribution([job["buyer_queue_s"] for job in sold_jobs]),
        "utilisation": groups["all"]["utilisation"],
        "providers": providers,
        "provider_groups": groups,
        "rule_failures": run.rule_failures,
        "rule_slow_calls": run.rule_slow_calls,
    }


def crashed(seed: int, command: str, error: str) -> Report:
    """Return the report of a run that crashed, which violates the invariant CRASHED."""
    violation = {"number": CRASHED, "at_s": None, "text": error}
    return {"seed": seed, "trace_hash": "", "jobs": 0, "invariants_violated": [violation], "command": command}


def brief(report: Report) -> Report:
    """Return a report without the details that only the plots need."""
    return {name: value for name, value in report.items() if name != "details"}


def _job(record: MarketJob) -> dict[str, Any]:
    result = record.result
    paid = result is not None and result.phase is JobPhase.SETTLED
    return {
        "number": record.number,
        "id": result.name[:8] if result is not None else "",
        "requester": record.requester,
        "at_s": round(record.at_s, 3),
        "phase": record.phase,
        "reason": result.reason if result is not None else record.error,
        "stages": {name: round(at_s, 3) for name, at_s in record.stages.items()},
        "award_ms": record.between_ms("submitted", "awarded"),
        "claim_ms": record.between_ms("submitted", "claimed"),
        "paid_ms": record.between_ms("submitted", "paid"),
        "price_micro_cyx": (result.money.prices_micro_cyx or 0) if result is not None else 0,
        "paid": paid,
        "refunded": not paid and "started" in record.stages,
    }


def _events(run: SimulationRun) -> dict[str, Any]:
    other_events: list[list[Any]] = [
        [round(at_s, 3), kind, detail] for at_s, kind, detail in run.trace.events if kind not in ("transaction", "job")
    ]
    stages: list[list[Any]] = [
        [round(at_s, 3), kind, detail] for at_s, kind, detail in run.trace.events if kind == "job"
    ]
    events = sorted([*other_events, *stages[: EVENTS_MAX - len(other_events)]], key=lambda event: event[0])[:EVENTS_MAX]
    return {"events": events, "events_left_out": len(other_events) + len(stages) - len(events)}
