"""Summarises a job from its log: its state, its cost, and the duration of each phase."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from ...protocol.envelope import codec
from ...protocol.errors import RemoteError
from ...protocol.evidence.verification import Verification, combined_verification
from ...protocol.job_kinds import traits
from ...protocol.limits.deal import CLAIM_MAX_BYTES
from ...protocol.messages.deal import ClaimFile
from ...protocol.units import base58
from ...scheduler.buyer.log.account import Money
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.log.phases import JobPhase, Outcome
from ...scheduler.contract.decline_text import counted, decline_text
from ...scheduler.contract.start_comparison import StartComparison
from ...scheduler.legacy.first_release import JobEvidence, OldJob
from ..limits import ID_SHOWN
from ..network.display import Display
from ..record.activity import JobActivity
from ..record.comparison import comparison_of, validation_loss_of
from ..record.job_record import JobRecord
from ..record.run_view import NEVER_ANNOUNCED, RunView, step_counts
from ..record.states import JobState
from ..record.store import RunRecord
from ..world import SystemClock

PARTS = (("purse", "submitted"), ("sale", "named"), ("work", "started"), ("judging", "claimed"), ("payment", "carried"))
"""The parts of a job's timeline, each with its first stage. A part lasts until the next begins or the job ends."""


@dataclass(frozen=True, slots=True)
class JobSummary:
    """A job's state and cost, as `cyxnode job list --json` prints them."""

    job_id: str
    earlier_ids: tuple[str, ...]
    """Previous ids, which still find the job. A job gets a new id whenever another worker takes it over."""
    number: int
    kind: str
    what: str
    """A short description of the job."""
    detached: bool
    """Whether the job has not ended, and no process is following it."""
    reason: str
    submitted_at_ms: int
    since_ms: int
    completed_at_ms: int | None
    completed_in_ms: int | None
    """The time from submission to the end, or None before the job ends."""
    budget_micro_cyx: int
    cost_micro_cyx: int | None  # None when it cannot be known, or records of the job are unreadable
    price_micro_cyx: int | None
    worker: str
    verified_by: tuple[str, ...]
    result: str
    """The `ipfs://` URI of the result, or an empty string if the journal has no claim for it."""
    transactions: dict[str, str]
    progress: dict[str, int]
    notes: tuple[str, ...]
    training_metrics: dict[str, float] = field(default_factory=dict)  # see `TrainingMetrics.named`
    max_cost_micro_cyx: int | None = None
    locked_micro_cyx: int = 0
    money: Money = Money()  # noqa: RUF009 - frozen
    name: str = ""  # the job's `run_name`
    start_comparison: StartComparison | None = None
    worse_than_start: bool | None = None  # see `Result`
    verification: Verification = field(default_factory=Verification)
    """What was verified, over all contracts of the job."""
    waiting: str = ""
    """Why the job waits for jurors or for your decision, and what you can do. It is empty otherwise."""
    activity: JobActivity = field(default_factory=JobActivity)
    """What the job is doing now, also while it is detached."""
    job_state: JobState = JobState.UNKNOWN
    """The job's state, which is the same in every command and route."""
    outcome: Outcome | None = None
    """How the job has ended, or None while it goes on. A `ready` job has one once its worker has been asked."""
    steps_done: int | None = None  # see `Result`
    steps_ordered: int | None = None
    is_deleted: bool = False
    """Whether its run was deleted, so that only its cost and its receipt remain."""
    fix: str = ""
    """What to do about the `reason` of a job that has ended or paused, if that names a fix."""
    checkpoint_uri: str = ""
    """The `ipfs://` URI of the last paid checkpoint that this machine has followed. A settled job has `result`."""
    record_id: str = ""
    """The id of the job's record, which also finds it."""
    job_ids: tuple[str, ...] = ()
    """The current id of each job of the record, oldest first. A run on several nodes has one for each share."""
    sweep: str = ""
    """The name of the sweep to which the run belongs."""
    parent: str = ""
    """The `record_id` of the run whose weights this one continues."""
    validation_loss: float | None = None
    """The validation loss of the result, or the latest one of a run that goes on."""

    @property
    def view(self) -> RunView:
        return RunView(self.job_state, self.outcome, self.activity)


def summarise(
    job_log: JobLog,
    *,
    running: bool,
    record: RunRecord | None = None,
    report: JobActivity | None = None,
    now_ms: int | None = None,
) -> JobSummary:
    """Summarise a job log. See `job_activity` for `running` and `report`, and `comparison_of` for `record`."""
    submission = job_log.placed
    contract = job_log.bound
    money = job_log.account.money
    damaged_count = job_log.damaged + job_log.costs.damaged + job_log.is_delay_damaged
    comparison = comparison_of(job_log, record)
    view = RunView.of(job_log, now_ms or SystemClock().unix_ms(), running=running, report=report)
    is_detached = view.state is not JobState.ENDED and not running
    steps_done, steps_ordered = step_counts(job_log)
    blocker = view.activity.blocker
    waiting = "" if blocker is None else blocker.with_choices(job_log.name[:ID_SHOWN])
    summary = JobSummary(
        job_id=job_log.name,
        earlier_ids=tuple(base58(announcement.job) for announcement in job_log.jobs[:-1]),
        number=job_log.number,
        kind=submission.kind if submission is not None else "",
        what=submission.what if submission is not None else "its order cannot be read",
        detached=is_detached,
        reason=waiting or _reason(job_log, view.activity, is_detached=is_detached),
        submitted_at_ms=job_log.placed_at_ms,
        since_ms=job_log.since_ms,
        completed_at_ms=job_log.ended_at_ms or None,
        completed_in_ms=job_log.ended_at_ms - job_log.placed_at_ms if job_log.ended else None,
        budget_micro_cyx=job_log.limits.budget,
        cost_micro_cyx=money.cost_micro_cyx,
        price_micro_cyx=contract.price if contract is not None else None,
        worker=_worker(job_log),
        verified_by=tuple(base58(juror) for juror in sorted(job_log.opinions)),
        result=_result_uri(job_log),
        transactions=dict(job_log.transactions),
        progress=_progress(job_log),
        training_metrics={} if job_log.worked is None else job_log.worked[1].metrics.named(ended=job_log.ended),
        notes=(f"{damaged_count} records of this job cannot be read",) if damaged_count else (),
        max_cost_micro_cyx=job_log.limits.max_cost or None,
        locked_micro_cyx=money.locked_micro_cyx,
        money=money,
        verification=job_log.verification,
        waiting=waiting,
        activity=view.activity,
        job_state=view.state,
        outcome=view.outcome,
        steps_done=steps_done,
        steps_ordered=steps_ordered,
        is_deleted=job_log.is_deleted,
        fix=job_log.interruption_fix if is_detached else job_log.cause_facts.fix,
        checkpoint_uri="" if job_log.phase is JobPhase.SETTLED or job_log.is_deleted else job_log.checkpoint_uri,
        start_comparison=comparison,
        worse_than_start=None if comparison is None else comparison.is_worse,
        name=submission.name if submission is not None else "",
        validation_loss=validation_loss_of(job_log, record),
    )
    if job_log.archived is not None:
        return _add_archived_details(summary, job_log)
    return summary


def summarise_record(record: JobRecord, jobs: Sequence[JobSummary]) -> JobSummary:
    """Summarise a record from the summaries of its jobs, oldest first.

    It has the state of its newest open job, or else of its last one, and the cost of all. While a gateway leads it,
    it is `preparing` before its first job, and `saving` between jobs. A record's own `ending` decides its outcome.
    """
    open_jobs = [job for job in jobs if job.job_state is not JobState.ENDED]
    summary = (open_jobs or jobs)[-1] if jobs else _without_job(record)
    if len(jobs) > 1:
        money = sum((job.money for job in jobs), Money())
        summary = replace(
            summary,
            money=money,
            cost_micro_cyx=money.cost_micro_cyx,
            locked_micro_cyx=money.locked_micro_cyx,
            verification=combined_verification([job.verification for job in jobs], ended=not open_jobs),
            submitted_at_ms=jobs[0].submitted_at_ms,
            completed_in_ms=summary.completed_at_ms and summary.completed_at_ms - jobs[0].submitted_at_ms,
        )
    if (ending := record.ending) is not None and not record.is_led:
        summary = replace(
            summary,
            job_state=JobState.ENDED,
            outcome=ending.outcome,
            activity=JobActivity(JobState.ENDED, ending.reason),
            reason=ending.reason,
            fix=ending.fix,
            waiting="",
            detached=False,
            completed_at_ms=summary.completed_at_ms or ending.at_ms,
            completed_in_ms=(summary.completed_at_ms or ending.at_ms) - summary.submitted_at_ms,
        )
    elif record.is_led and (record.is_cancelled or summary.job_state is JobState.ENDED):
        state = JobState.CANCELLING if record.is_cancelled else JobState.SAVING if jobs else JobState.PREPARING
        summary = replace(summary, job_state=state, outcome=None, completed_at_ms=None, completed_in_ms=None)
    job_ids = tuple(job.job_id for job in jobs)
    return replace(
        summary, record_id=record.id, job_ids=job_ids, name=record.name, sweep=record.sweep, parent=record.parent
    )


def _without_job(record: JobRecord) -> JobSummary:
    """Summarise a record that has no job. Unless a gateway leads it, its command has exited before the submission."""
    activity = JobActivity(JobState.ENDED) if record.is_led else JobActivity(JobState.STOPPED, NEVER_ANNOUNCED)
    return JobSummary(
        job_id=record.id,
        earlier_ids=(),
        number=0,
        kind=record.kind,
        what="no job was ordered" if record.ending is not None else "no job is ordered yet",
        detached=False,
        reason="",
        submitted_at_ms=record.created_at_ms,
        since_ms=record.created_at_ms,
        completed_at_ms=None,
        completed_in_ms=None,
        budget_micro_cyx=0,
        cost_micro_cyx=0,
        price_micro_cyx=None,
        worker="",
        verified_by=(),
        result="",
        transactions={},
        progress={},
        notes=(),
        verification=combined_verification([], ended=record.ending is not None and not record.is_led),
        activity=activity,
        job_state=activity.state,
    )


def cost_rows(money: Money, display: Display) -> list[tuple[str, str]]:
    """Return the rows about a job's cost. In a group, they say whose machine computed it instead."""
    if display.shows_prices:
        return money.rows
    workers = display.names(contract.worker for contract in money.contracts if contract.worker)
    return [("worker", workers)] if workers else []


def _reason(job_log: JobLog, activity: JobActivity, *, is_detached: bool) -> str:
    """Return one line that says why the job ended early or is not progressing, or an empty string."""
    if is_detached and not traits(job_log.kind).has_contracts:
        return ""  # Its state says why.
    if is_detached and job_log.reported_end is not None:
        return job_log.reported_end.reason
    if is_detached and job_log.interruption:
        return job_log.interruption
    if is_detached:
        return f"`submit` exited or was detached: cyxnode job explain {job_log.name[:ID_SHOWN]}"
    if job_log.ended:
        return job_log.shortcoming
    if activity.blocker is not None:
        return activity.detail
    if job_log.last_problem is not None:
        return job_log.last_problem[1]
    labels = Counter(decline_text(decline.reason_name).label for decline in job_log.declines.values())
    declines_text = ", ".join(counted(count, label) for label, count in labels.most_common())
    return declines_text if job_log.phase is JobPhase.ANNOUNCED else ""


def _worker(job_log: JobLog) -> str:
    """Return the id of a job's worker. That of an evaluation is one that has been paid for responses."""
    if not traits(job_log.kind).has_contracts:
        return next((contract.worker for contract in job_log.account.money.contracts), "")
    return "" if job_log.bound is None else base58(job_log.bound.worker)


def _result_uri(job_log: JobLog) -> str:
    """Return the `ipfs://` URI of a settled job's result, or an empty string."""
    if job_log.phase is not JobPhase.SETTLED or "claim" not in job_log.evidence:
        return ""
    try:
        claim = codec.decode(job_log.evidence["claim"], ClaimFile, max_bytes=CLAIM_MAX_BYTES)
    except RemoteError:
        return ""
    return f"ipfs://{claim.result}"


def _progress(job_log: JobLog) -> dict[str, int]:
    if job_log.worked is None or job_log.ended or traits(job_log.kind).counts_seconds:
        return {}
    at_ms, report = job_log.worked
    return {
        "at_ms": at_ms,
        "progress_ppm": report.progress_ppm,
        "current_epoch": report.epoch,
        "batch_loss_micro": report.loss_micro,
    }


@dataclass(frozen=True, slots=True)
class PhaseSpan:
    """The time that a job spent in one phase.

    `id` identifies the record that began the phase. `lasted_ms` is None for the final state.
    """

    id: str
    at_ms: int
    state: str
    cause: str
    lasted_ms: int | None


@dataclass(frozen=True, slots=True)
class JobPart:
    """A part of a job's timeline. `began_ms` is in Unix milliseconds."""

    name: str
    began_ms: int
    lasted_ms: int


def phase_spans(job_log: JobLog, now_ms: int) -> list[PhaseSpan]:
    """Return the job's phases with their causes and durations. The current phase is measured up to `now_ms`."""
    steps = [(f"{job_log.number}.1", job_log.placed_at_ms, JobPhase.DRAFT.value, "the order was placed")]
    steps += [(f"{job_log.number}.{index}", at_ms, phase.value, cause) for index, at_ms, phase, cause in job_log.moves]
    ends: list[int | None] = [at_ms for _, at_ms, _, _ in steps[1:]]
    ends.append(None if job_log.ended else now_ms)
    return [
        PhaseSpan(name, at_ms, state, cause, max(0, end - at_ms) if end is not None else None)
        for (name, at_ms, state, cause), end in zip(steps, ends, strict=True)
    ]


def parts(job_log: JobLog, now_ms: int) -> list[JobPart]:
    """Return the parts of the timeline that the job has begun.

    The worker keeps computing while an instalment is verified, so "work" lasts until the last claim.
    """
    times = dict(job_log.stages)
    if "signed" in times:  # before release 0.4.0, the buyer's signature paid
        times["carried"] = times["signed"]
    else:
        for _, at_ms, phase, _ in job_log.moves:
            if phase in (JobPhase.RUNNING, JobPhase.CLAIMED):
                times = {stage: ms for stage, ms in times.items() if stage not in ("claimed", "carried")}
            if phase in (JobPhase.CLAIMED, JobPhase.CARRIED):
                times[phase.value] = at_ms
    starts = [(name, times[stage]) for name, stage in PARTS if stage in times]
    last_ms = max([job_log.ended_at_ms, *job_log.stages.values()]) if job_log.ended else now_ms
    ends = [at_ms for _, at_ms in starts[1:]] + [last_ms]
    return [JobPart(name, at_ms, max(0, end - at_ms)) for (name, at_ms), end in zip(starts, ends, strict=False)]


def _add_archived_details(summary: JobSummary, job_log: JobLog) -> JobSummary:
    """Add the details from the archived records of a job of release 0.1.0."""
    assert job_log.archived is not None
    job = OldJob.read(job_log.archived.records)
    evidence = JobEvidence(job)
    damage_notes = (f"{job.damaged} records of this job cannot be read",) if job.damaged else ()
    return replace(
        summary,
        detached=not job.ended,
        completed_at_ms=job.since_ms if job.ended else None,
        completed_in_ms=job.since_ms - job.placed_at_ms if job.ended else None,
        price_micro_cyx=evidence.price,
        worker=base58(evidence.worker) if evidence.worker else "",
        verified_by=tuple(map(base58, evidence.verified_by)),
        result=evidence.result_uri,
        transactions=job.transactions,
        progress={} if job.ended else _old_progress(job),
        notes=(*summary.notes, *damage_notes, *evidence.notes),
    )


def _old_progress(job: OldJob) -> dict[str, int]:
    if job.worked is None:
        return {}
    at_ms, report = job.worked
    return {
        "at_ms": at_ms,
        "progress_ppm": report.progress_ppm,
        "current_epoch": report.epoch,
        "batch_loss_micro": report.loss_micro,
        "batch_accuracy_micro": report.accuracy_micro,
    } | ({"characters": report.characters} if report.characters else {})
