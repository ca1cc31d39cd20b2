"""Summarizes the jobs of honest buyers: what each delivered, or why it was not completed.

Cheating buyers cancel and sabotage their own jobs, so those say nothing about the network.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from ..protocol.errors import CauseCode
from ..protocol.messages.trade import BUSY_REASONS, MEMORY_REASONS, PRICE_REASONS, Reason
from ..scheduler.buyer.log.blocker import BlockerCause
from ..scheduler.buyer.log.phases import JobPhase
from .invariants import Auditor
from .verification import FAILED_CLAIMS_PER_JOB, has_false_weights
from .world.market_job import MarketJob
from .world.world import World

COUNTS = (
    "jobs",
    "completed",
    "verified",
    "accepted",
    "false_verified",
    "false_by_luck",
    "false_by_jurors",
    "false_unverified",
    "failed_claims",
)
UNEXPLAINED = "unexplained"
CAUSES = {
    CauseCode.EVICTED: "it was evicted, and no other worker took it",
    CauseCode.NO_PROVIDER: "no provider was reachable",
    **{reason.name: "the providers were busy" for reason in BUSY_REASONS},
    Reason.ROLL.name: "too few jurors were online",
    **{reason.name: "the remaining providers cost more than its limit" for reason in PRICE_REASONS},
    CauseCode.SPENDING_LIMIT: "the remaining providers cost more than its limit",
    Reason.DISK.name: "the providers' disks were full",
    **{reason.name: "other programs held the providers' memory" for reason in MEMORY_REASONS},
    CauseCode.NO_CHAIN: "the founder was off",
    CauseCode.WORKER_LEFT: "its worker left, and no other took the job",
    Reason.DRAINING.name: "the providers were paused or out of order",
}
"""The causes of incomplete jobs, by a code that their buyer gets. The first match counts."""
PROMISED_SHARE = 1 - (15 / 16) ** 2
"""The chance that one of two draws of four steps misses every false step, if half of all steps are false."""
Summary = dict[str, Any]


@dataclass(frozen=True, slots=True)
class JobOutcome:
    """The outcome of one honest buyer's job. `cause` and `message` are empty if it was completed."""

    number: int
    is_verified: bool  # As its buyer was told.
    is_accepted: bool  # Its buyer used `job accept`.
    has_false_weights: bool
    has_approved_false_draw: bool  # Otherwise false weights are verified only because no false step was drawn.
    failed_claims: int
    cause: str  # The simulator's classification.
    message: str  # The reason that its buyer was given.


def job_outcomes(auditor: Auditor, jobs: Iterable[MarketJob]) -> list[JobOutcome]:
    """Return the outcome of each job that an honest buyer ordered."""
    honest_buyers = {peer.name for peer in auditor.world.requesters if not peer.cheat}
    return [_outcome(auditor, job) for job in jobs if job.requester in honest_buyers]


def _outcome(auditor: Auditor, job: MarketJob) -> JobOutcome:
    contracts = auditor.contracts_of(job)
    histories = [auditor.verification.histories[contract.job] for contract in contracts]
    failed_claims = sum(history.has_failed_claim for history in histories)
    is_completed = job.result is not None and job.result.phase is JobPhase.SETTLED
    return JobOutcome(
        number=job.number,
        is_verified=job.is_called_verified,
        is_accepted=bool(job.accepted_units),
        has_false_weights=has_false_weights(job, contracts),
        has_approved_false_draw=any(history.has_approved_false_draw for history in histories),
        failed_claims=failed_claims,
        cause="" if is_completed else _cause(auditor.world, job, failed_claims),
        message="" if is_completed else job.reason,
    )


def _cause(world: World, job: MarketJob, failed_claims: int) -> str:
    """Classify why a job was not completed. An endless wait is unexplained unless the world gave a reason for it."""
    members = [peer for peer in world.peers if not world.is_removed(peer)]
    if failed_claims >= FAILED_CLAIMS_PER_JOB:
        return "two claims failed"
    if len(members) < min(2, len(world.peers)) and (
        not members or job.abandoned_wait or job.last_stage == BlockerCause.AWAITING_JURY
    ):
        return "a removal left no worker or no juror"
    if job.abandoned_wait:
        return (
            "its buyer stopped waiting for a hostile provider" if any(peer.cheat for peer in members) else UNEXPLAINED
        )
    if failed_claims and job.last_stage == BlockerCause.STOPPED:
        return "a claim failed, and no other home took the job"
    if "started" not in job.stages and CauseCode.NO_RESPONSE in job.cause_codes and _had_outage(world, job):
        return "the providers were cut off or switched off during the auction"
    return next((cause for code, cause in CAUSES.items() if code in job.cause_codes), UNEXPLAINED)


def _had_outage(world: World, job: MarketJob) -> bool:
    """Return whether any provider went off during the auction, or was off, removed or cut off when it ended."""
    began_s = min(job.stages.values(), default=0.0)
    ended_s = max(job.stages.values(), default=0.0)
    if any(kind == "down" and began_s <= at_s <= ended_s for at_s, kind, _ in world.trace.events):
        return True
    counts = Counter(kind for at_s, kind, _ in world.trace.events if at_s <= ended_s)
    running_nodes = counts["up"] - counts["down"]
    return running_nodes < len(world.peers) or counts["split"] > counts["heal"] or counts["removed"] > 0


def summarize(seed: int, outcomes: Sequence[JobOutcome]) -> Summary:
    """Return the counts of one run, and an entry for each job that was not completed."""
    completed = [outcome for outcome in outcomes if not outcome.cause]
    false_verified = [outcome for outcome in outcomes if outcome.has_false_weights and outcome.is_verified]
    return {
        "jobs": len(outcomes),
        "completed": len(completed),
        "verified": sum(outcome.is_verified for outcome in completed),
        "accepted": sum(outcome.is_accepted and not outcome.is_verified for outcome in completed),
        "false_verified": len(false_verified),
        "false_by_luck": sum(not outcome.has_approved_false_draw for outcome in false_verified),
        "false_by_jurors": sum(outcome.has_approved_false_draw for outcome in false_verified),
        "false_unverified": sum(outcome.has_false_weights and not outcome.is_verified for outcome in outcomes),
        "failed_claims": sum(outcome.failed_claims for outcome in outcomes),
        "incomplete": [
            {"seed": seed, "job": outcome.number, "cause": outcome.cause, "message": outcome.message}
            for outcome in outcomes
            if outcome.cause
        ],
    }


def chance_of_at_least(lucky_jobs: int, jobs: int) -> float:
    """Return the probability that at least so many half-faked jobs pass, if each does with PROMISED_SHARE."""

    def probability(count: int) -> float:
        log_ways = math.log(math.comb(jobs, count))
        return math.exp(log_ways + count * math.log(PROMISED_SHARE) + (jobs - count) * math.log1p(-PROMISED_SHARE))

    return sum(map(probability, range(lucky_jobs, jobs + 1)))


def add_summaries(summaries: Sequence[Summary]) -> Summary:
    """Add up the summaries of several runs."""
    counts = {name: sum(summary[name] for summary in summaries) for name in COUNTS}
    return {**counts, "incomplete": [job for summary in summaries for job in summary["incomplete"]]}
