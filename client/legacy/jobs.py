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


def old_job(told: JobLog) -> OldJob:
    assert told.archived is not None
    return OldJob.read(told.archived.records)


def explain(told: JobLog) -> Explanation:
    job = old_job(told)
    advice = f"cyxnode job result {told.name}" if job.state == "settled" else "submit its order again"
    if not job.ended and job.job is not None:
        advice = f"start its chain, then run: cyxnode job result {told.name} --rpc URL"
    why = told.cause or "a quorum of its committee accepted the result, and the worker was paid"
    notes = (f"release {FIRST_RELEASE} placed this job", *JobEvidence(job).notes)
    money = told.account.money
    return Explanation(why, advice=(advice,), state=job.state, since_ms=job.since_ms, notes=notes, money=money)


def trace(told: JobLog) -> tuple[JobLog, list[PhaseSpan], list[JobPart]]:
    """The job log with the old stages and transactions, the job's states, and its parts."""
    job = old_job(told)
    steps = [(1, job.placed_at_ms, "draft", "the order was placed")]
    steps += [(place, at_ms, move.phase, move.cause) for place, at_ms, move in job.moves]
    ends = [*(at_ms for _, at_ms, _, _ in steps[1:]), None if job.ended else job.last_ms]
    stays = [
        PhaseSpan(f"{told.number}.{place}", at_ms, state, cause, None if end is None else max(0, end - at_ms))
        for (place, at_ms, state, cause), end in zip(steps, ends, strict=True)
    ]
    begun = [(name, job.stages[stage]) for name, stage in _PARTS.items() if stage in job.stages]
    last_ms = max([job.since_ms, *job.stages.values()]) if job.ended else job.last_ms
    part_ends = [*(at_ms for _, at_ms in begun[1:]), last_ms]
    parts = [JobPart(name, at_ms, max(0, end - at_ms)) for (name, at_ms), end in zip(begun, part_ends, strict=False)]
    shown = replace(told, stages=job.stages, transactions=job.transactions, damaged=told.damaged + job.damaged)
    return shown, stays, parts


def audit(told: JobLog) -> dict[str, Any]:
    job = old_job(told)
    evidence = JobEvidence(job)
    if evidence.committee is None or evidence.award is None:
        text = evidence.notes[0] if evidence.notes else f"the journal has no award of this job, which is {job.state}"
        raise LocalError(text, field="job_id", fix=f"cyxnode job explain {told.name}")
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
                "bidder": base58(one.bidder.node),
                "price_micro_cyx": one.bid.price,
                "estimated_ms": one.bid.estimated_ms,
                "stake_micro_cyx": one.bidder.stake,
                "reputation_ppm": one.bidder.reputation_ppm,
                "score": one.score,
                "parts": one.parts,
            }
            for one in award.ranking
        ],
        "tallied_by": list(map(base58, award.tallied_by)),
        "signed_by": list(map(base58, award.signed_by)),
    }


def audit_lines(audited: dict[str, Any]) -> list[str]:
    bids = [
        f"bid          {one['bidder']}: {format_cyx(one['price_micro_cyx'])} CYX, score {one['score'] / 1e12:.6f}"
        for one in audited["ranking"]
    ]
    why = "the buyer's limit" if audited["price_is_limit"] else "the highest price at which it would still have won"
    return [
        f"job id       {audited['job_id']}",
        *bids,
        f"winner       {audited['winner']}: the best of {len(bids)} bids, in round {audited['round']}",
        f"paid         {format_cyx(audited['price_micro_cyx'])} CYX for all of the work: {why}",
        f"tallied by   {', '.join(audited['tallied_by'])}",
        f"signed by    {', '.join(audited['signed_by'])}",
        "ok  recomputed from the signed bids, tallies and votes: the same winner, the same price",
    ]
