"""`job explain`, `trace` and `audit` for a job of release 0.1.0, in that release's terms."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from ...protocol.errors import LocalError
from ...protocol.evidence.frozen.committee1 import CertifiedAward, JobAnnounce
from ...protocol.stored import FIRST_RELEASE
from ...protocol.units import base58, format_cyx
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.legacy.first_release import JobEvidence, OldJob
from ..requester.explanation import Explanation
from ..requester.summary import JobPart, PhaseSpan

_PARTS = {
    "queue": "submitted", "funding": "named", "auction": "funded", "work": "awarded", "verification": "claimed",
    "settlement": "settled",
}  # fmt: skip
"""Each part of a job, and the stage at which it begins."""


def old_job(job_log: JobLog) -> OldJob:
    assert job_log.archived is not None
    return OldJob.read(job_log.archived.records)


def explain(job_log: JobLog) -> Explanation:
    job = old_job(job_log)
    advice = f"cyxnode job result {job_log.name}" if job.state == "settled" else "submit its order again"
    if not job.ended and job.job is not None:
        advice = f"start its chain, then run: cyxnode job result {job_log.name} --rpc URL"
    reason = job_log.cause or "a quorum of its committee accepted the result, and the worker was paid"
    notes = (f"release {FIRST_RELEASE} placed this job", *JobEvidence(job).notes)
    money = job_log.account.money
    return Explanation(reason, advice=(advice,), since_ms=job.since_ms, notes=notes, money=money)


def trace(job_log: JobLog) -> tuple[JobLog, list[PhaseSpan], list[JobPart]]:
    """Return the job log with release 0.1.0's stages and transactions, the job's states, and its main parts."""
    job = old_job(job_log)
    transitions = [(1, job.placed_at_ms, "draft", "the order was placed")]
    transitions += [(index, at_ms, move.phase, move.cause) for index, at_ms, move in job.moves]
    ends = [*(at_ms for _, at_ms, _, _ in transitions[1:]), None if job.ended else job.last_ms]
    spans = [
        PhaseSpan(f"{job_log.number}.{index}", at_ms, state, cause, None if end is None else max(0, end - at_ms))
        for (index, at_ms, state, cause), end in zip(transitions, ends, strict=True)
    ]
    part_starts = [(name, job.stages[stage]) for name, stage in _PARTS.items() if stage in job.stages]
    last_ms = max([job.since_ms, *job.stages.values()]) if job.ended else job.last_ms
    part_ends = [*(at_ms for _, at_ms in part_starts[1:]), last_ms]
    parts = [
        JobPart(name, at_ms, max(0, end - at_ms)) for (name, at_ms), end in zip(part_starts, part_ends, strict=False)
    ]
    old_log = replace(job_log, stages=job.stages, transactions=job.transactions, damaged=job_log.damaged + job.damaged)
    return old_log, spans, parts


def audit(job_log: JobLog) -> dict[str, Any]:
    job = old_job(job_log)
    evidence = JobEvidence(job)
    if evidence.committee is None or evidence.award is None:
        text = evidence.notes[0] if evidence.notes else f"the journal has no award of this job, which is {job.state}"
        raise LocalError(text, field="job_id", fix=f"cyxnode job explain {job_log.name}")
    return audit_json(evidence.committee.announce, evidence.award)


def audit_json(announce: JobAnnounce, award: CertifiedAward) -> dict[str, Any]:
    return {
        "job_id": base58(announce.job),
        "round": award.round,
        "winner": base58(award.winner),
        "price_micro_cyx": award.price,
        "limit_micro_cyx": announce.price_limit,
        "price_is_limit": award.price == announce.price_limit,
        "ranking": [
            {
                "bidder": base58(entry.bidder.node),
                "price_micro_cyx": entry.bid.price,
                "estimated_ms": entry.bid.estimated_ms,
                "stake_micro_cyx": entry.bidder.stake,
                "reputation_ppm": entry.bidder.reputation_ppm,
                "score": entry.score,
                "parts": entry.parts,
            }
            for entry in award.ranking
        ],
        "tallied_by": list(map(base58, award.tallied_by)),
        "signed_by": list(map(base58, award.signed_by)),
    }


def audit_lines(report: dict[str, Any]) -> list[str]:
    bids = [
        f"bid          {entry['bidder']}: {format_cyx(entry['price_micro_cyx'])} CYX, score {entry['score'] / 1e12:.6f}"
        for entry in report["ranking"]
    ]
    reason = "the buyer's limit" if report["price_is_limit"] else "the highest price at which it would still have won"
    return [
        f"job id       {report['job_id']}",
        *bids,
        f"winner       {report['winner']}: the best of {len(bids)} bids, in round {report['round']}",
        f"paid         {format_cyx(report['price_micro_cyx'])} CYX for all of the work: {reason}",
        f"tallied by   {', '.join(report['tallied_by'])}",
        f"signed by    {', '.join(report['signed_by'])}",
        "ok  recomputed from the signed bids, tallies and votes: the same winner, the same price",
    ]
