"""What came of a run, as plain data: the JSON of `cyxnode sim run` and the source of its plots.

Everything is counted, nothing is estimated. `messages` and `bytes` are those that peers received, gossip and streams
together; times are virtual milliseconds; work is in virtual seconds; `profits` are micro-CYX a node, by kind, and
`totals` the sums that they come from. `details` holds what only the plots need.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from ...scheduler.buyer.log.phases import JobPhase
from ..cheaters.decoys import TREASURY
from ..profits import mean
from ..run import SimulationRun
from ..world.buyers import MarketJob

EVENTS_MAX = 50_000  # events of the timeline that a report keeps
CRASHED = 0  # the law that is broken by a world which breaks down
Report = dict[str, Any]


def percentile(values: Sequence[float], share: float) -> float | None:
    """Nearest rank; None of nothing."""
    if not values:
        return None
    ordered = sorted(values)
    return ordered[max(0, min(len(ordered) - 1, -(-len(ordered) * round(share * 1000) // 1000) - 1))]


def spread(values: Sequence[float]) -> dict[str, float | int | None]:
    """How many, and the percentiles that a report shows."""
    marks = {f"p{round(share * 100)}": percentile(values, share) for share in (0.5, 0.9, 0.99)}
    return {"count": len(values), **{name: None if at is None else round(at, 1) for name, at in marks.items()}}


def gini(amounts: Sequence[float]) -> float:
    """Inequality from 0 (all equal) to nearly 1 (one has all); losses count as nothing earned."""
    ordered = sorted(max(0.0, amount) for amount in amounts)
    total = sum(ordered)
    count = len(ordered)
    if total <= 0:
        return 0.0
    weighted = sum(rank * amount for rank, amount in enumerate(ordered, 1))
    return round(2 * weighted / (count * total) - (count + 1) / count, 4)


def report_of(run: SimulationRun) -> Report:
    """All of a run."""
    jobs = [_job(record) for record in sorted(run.jobs, key=lambda one: one.number)]
    messages = sum(node.messages for node in run.nodes)
    volume = sum(node.volume for node in run.nodes)
    return {
        "seed": run.plan.seed,
        "trace_hash": run.trace.digest(),
        "jobs": len(jobs),
        "paid": sum(job["paid"] for job in jobs),
        "refunded": sum(job["refunded"] for job in jobs),
        "cheaters": dict(sorted(Counter(node.cheat for node in run.nodes if node.cheat not in ("", TREASURY)).items())),
        "profits": mean(run.profits),
        "totals": {kind: list(total) for kind, total in sorted(run.profits.items())},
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
        "details": {"plan": asdict(run.plan), "jobs": jobs, "nodes": [asdict(n) for n in run.nodes], **_events(run)},
    }


def crashed(seed: int, command: str, error: str) -> Report:
    """The report of a world that broke down with an error of our own code: it breaks law CRASHED."""
    violation = {"number": CRASHED, "at_s": None, "text": error}
    return {"seed": seed, "trace_hash": "", "jobs": 0, "invariants_violated": [violation], "command": command}


def brief(report: Report) -> Report:
    """Without what only the plots need."""
    return {name: value for name, value in report.items() if name != "details"}


def _job(record: MarketJob) -> dict[str, Any]:
    result = record.result
    paid = result is not None and result.phase is JobPhase.SETTLED
    receipt = (result.receipt if result is not None else None) or {}
    return {
        "number": record.number,
        "id": result.name[:8] if result is not None else "",
        "requester": record.requester,
        "at_s": round(record.at_s, 3),
        "phase": result.phase.value if result is not None else "refused",
        "reason": result.reason if result is not None else record.error,
        "stages": {name: round(at_s, 3) for name, at_s in record.stages.items()},
        "award_ms": record.between_ms("submitted", "awarded"),
        "claim_ms": record.between_ms("submitted", "claimed"),
        "paid_ms": record.between_ms("submitted", "paid"),
        "price_micro_cyx": int(receipt.get("total", receipt).get("paid", {}).get("worker", 0)),
        "paid": paid,
        "refunded": not paid and "started" in record.stages,
    }


def _events(run: SimulationRun) -> dict[str, Any]:
    told: list[list[Any]] = [
        [round(at_s, 3), kind, detail] for at_s, kind, detail in run.trace.events if kind not in ("transaction", "job")
    ]
    stages: list[list[Any]] = [
        [round(at_s, 3), kind, detail] for at_s, kind, detail in run.trace.events if kind == "job"
    ]
    events = sorted([*told, *stages[: EVENTS_MAX - len(told)]], key=lambda event: event[0])[:EVENTS_MAX]
    return {"events": events, "events_left_out": len(told) + len(stages) - len(events)}
