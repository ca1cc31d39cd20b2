"""One job in a few figures: what it is, how it stands, what it cost, and how long each part of its way took."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field, replace

from ...protocol.envelope import codec
from ...protocol.errors import RemoteError
from ...protocol.limits.deal import CLAIM_MAX_BYTES
from ...protocol.messages.deal import ClaimFile
from ...protocol.units import base58
from ...scheduler.buyer.log.account import Money
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.log.phases import JobPhase
from ...scheduler.contract.decline_text import counted, decline_text
from ...scheduler.legacy.first_release import JobEvidence, OldJob

ID_SHOWN = 10  # characters of an id that are shown where space is short: enough to find the job by
PARTS = (("purse", "submitted"), ("sale", "named"), ("work", "started"), ("judging", "claimed"), ("payment", "carried"))
"""Each part of a job's way begins at a stage and ends where the next one begins, or the job."""


@dataclass(frozen=True, slots=True)
class JobSummary:
    """As `cyxnode job list --json` prints it. `left` says that its `submit` ended before it did. `completed_in_ms` is
    None before the end; `result` is empty unless a claim is known here. A job gets another id whenever another
    worker goes on with it; `earlier_ids` still name it."""

    job_id: str
    earlier_ids: tuple[str, ...]
    number: int
    kind: str
    what: str
    status: str
    left: bool
    reason: str
    submitted_at_ms: int
    since_ms: int
    completed_at_ms: int | None
    completed_in_ms: int | None
    budget_micro_cyx: int
    cost_micro_cyx: int | None  # None when it cannot be known, or records of the job are unreadable
    price_micro_cyx: int | None
    worker: str
    verified_by: tuple[str, ...]
    result: str
    transactions: dict[str, str]
    progress: dict[str, int]
    notes: tuple[str, ...]
    training_metrics: dict[str, float] = field(default_factory=dict)  # see `TrainingMetrics.named`
    max_cost_micro_cyx: int | None = None
    locked_micro_cyx: int = 0
    money: Money = Money()  # noqa: RUF009 - frozen
    name: str = ""  # the job's `run_name`


def summarise(told: JobLog, *, running: bool) -> JobSummary:
    """`running` as for `explain`."""
    placed = told.placed
    bound = told.bound
    money = told.account.money
    left = not told.ended and not running
    damaged = told.damaged + told.costs.damaged
    summary = JobSummary(
        job_id=told.name,
        earlier_ids=tuple(base58(named.job) for named in told.jobs[:-1]),
        number=told.number,
        kind=placed.kind if placed is not None else "",
        what=placed.what if placed is not None else "its order cannot be read",
        status=told.phase.value,
        left=left,
        reason=_reason(told, left=left),
        submitted_at_ms=told.placed_at_ms,
        since_ms=told.since_ms,
        completed_at_ms=told.ended_at_ms or None,
        completed_in_ms=told.ended_at_ms - told.placed_at_ms if told.ended else None,
        budget_micro_cyx=told.limits.budget,
        cost_micro_cyx=money.cost_micro_cyx,
        price_micro_cyx=bound.price if bound is not None else None,
        worker=base58(bound.worker) if bound is not None else "",
        verified_by=tuple(base58(juror) for juror in sorted(told.opinions)),
        result=_result(told),
        transactions=dict(told.transactions),
        progress=_progress(told),
        training_metrics={} if told.worked is None else told.worked[1].metrics.named(ended=told.ended),
        notes=(f"{damaged} records of this job cannot be read",) if damaged else (),
        max_cost_micro_cyx=told.limits.max_cost or None,
        locked_micro_cyx=money.locked_micro_cyx,
        money=money,
        name=placed.name if placed is not None else "",
    )
    if told.archived is not None:
        return _complete_summary(summary, told)
    return summary


def _reason(told: JobLog, *, left: bool) -> str:
    """One line: the cause of an end, else what a job waits for in its state."""
    if left:
        return f"`submit` exited or was detached: cyxnode job explain {told.name[:ID_SHOWN]}"
    if told.ended:
        return told.shortcoming
    if told.trouble is not None:
        return told.trouble[1]
    labels = Counter(decline_text(one.code or one.reason, one.hint).label for one in told.declines.values())
    declined = ", ".join(counted(count, label) for label, count in labels.most_common())
    return declined if told.phase is JobPhase.QUEUED else ""


def _result(told: JobLog) -> str:
    """Where a result can be had that its buyer has accepted."""
    if told.phase is not JobPhase.SETTLED or "claim" not in told.evidence:
        return ""
    try:
        claim = codec.decode(told.evidence["claim"], ClaimFile, max_bytes=CLAIM_MAX_BYTES)
    except RemoteError:
        return ""
    return f"ipfs://{claim.result}"


def _progress(told: JobLog) -> dict[str, int]:
    if told.worked is None or told.ended:
        return {}
    at_ms, news = told.worked
    return {
        "at_ms": at_ms,
        "progress_ppm": news.progress_ppm,
        "current_epoch": news.epoch,
        "batch_loss_micro": news.loss_micro,
    }


@dataclass(frozen=True, slots=True)
class PhaseSpan:
    """A job in one phase: `id` names the record that led to it. `lasted_ms` is None for the last state."""

    id: str
    at_ms: int
    state: str
    cause: str
    lasted_ms: int | None


@dataclass(frozen=True, slots=True)
class JobPart:
    """A part of a job's way; it began at a Unix time."""

    name: str
    began_ms: int
    lasted_ms: int


def phase_spans(told: JobLog, now_ms: int) -> list[PhaseSpan]:
    """Each phase with its cause, and how long the job stayed: in its present one, until `now_ms`."""
    steps = [(f"{told.number}.1", told.placed_at_ms, JobPhase.DRAFT.value, "the order was placed")]
    steps += [(f"{told.number}.{place}", at_ms, phase.value, cause) for place, at_ms, phase, cause in told.moves]
    ends: list[int | None] = [at_ms for _, at_ms, _, _ in steps[1:]]
    ends.append(None if told.ended else now_ms)
    return [
        PhaseSpan(name, at_ms, state, cause, max(0, end - at_ms) if end is not None else None)
        for (name, at_ms, state, cause), end in zip(steps, ends, strict=True)
    ]


def parts(told: JobLog, now_ms: int) -> list[JobPart]:
    """The parts of its way that a job has begun. The worker computes on while an instalment is verified, so the work
    lasts until the last claim."""
    times = dict(told.stages)
    if "signed" in times:  # before release 0.4.0, the buyer's signature paid
        times["carried"] = times["signed"]
    else:
        for _, at_ms, phase, _ in told.moves:
            if phase in (JobPhase.RUNNING, JobPhase.CLAIMED):
                times = {stage: ms for stage, ms in times.items() if stage not in ("claimed", "carried")}
            if phase in (JobPhase.CLAIMED, JobPhase.CARRIED):
                times[phase.value] = at_ms
    begun = [(name, times[stage]) for name, stage in PARTS if stage in times]
    last_ms = max([told.ended_at_ms, *told.stages.values()]) if told.ended else now_ms
    ends = [at_ms for _, at_ms in begun[1:]] + [last_ms]
    return [JobPart(name, at_ms, max(0, end - at_ms)) for (name, at_ms), end in zip(begun, ends, strict=False)]


def _complete_summary(summary: JobSummary, told: JobLog) -> JobSummary:
    """Add what only the records of release 0.1.0 say."""
    assert told.archived is not None
    job = OldJob.read(told.archived.records)
    evidence = JobEvidence(job)
    damaged = (f"{job.damaged} records of this job cannot be read",) if job.damaged else ()
    return replace(
        summary,
        status=job.state,
        left=not job.ended,
        completed_at_ms=job.since_ms if job.ended else None,
        completed_in_ms=job.since_ms - job.placed_at_ms if job.ended else None,
        price_micro_cyx=evidence.price,
        worker=base58(evidence.worker) if evidence.worker else "",
        verified_by=tuple(map(base58, evidence.verified_by)),
        result=evidence.result_uri,
        transactions=job.transactions,
        progress={} if job.ended else _old_progress(job),
        notes=(*summary.notes, *damaged, *evidence.notes),
    )


def _old_progress(job: OldJob) -> dict[str, int]:
    if job.worked is None:
        return {}
    at_ms, news = job.worked
    return {
        "at_ms": at_ms,
        "progress_ppm": news.progress_ppm,
        "current_epoch": news.epoch,
        "batch_loss_micro": news.loss_micro,
        "batch_accuracy_micro": news.accuracy_micro,
    } | ({"characters": news.characters} if news.characters else {})
