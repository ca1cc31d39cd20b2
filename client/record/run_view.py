"""Derives `RunView` from a job's log, its contract and, if it is detached, from its worker's report."""

from __future__ import annotations

from dataclasses import dataclass, replace

from ...common.text import clock_text, plain
from ...protocol.contract.accounts import Contract
from ...protocol.job_kinds import traits
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import INSTALMENT_S
from ...protocol.units import base58
from ...scheduler.buyer.log.blocker import DELAY_CAUSES, PAYMENT_CAUSES, Blocker, BlockerCause
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.log.phases import JobPhase, Outcome
from ..limits import ID_SHOWN
from .activity import JobActivity, delay_activity, local_forecast, with_detail
from .blockers import EXPLAIN, FETCH, QUEUE, with_blocker
from .duration import remaining_s
from .entries import RunLink
from .states import DELAYS, JobState

READY = JobActivity(JobState.READY, "kept by its worker until you fetch it", progress=1.0)
NEVER_ANNOUNCED = "it was never announced, so submit it again"
COMMAND_EXITED = "its command has exited; the same command buys only the missing responses"
_NEXT_COMMANDS = {
    **dict.fromkeys((*DELAYS, JobState.WORKER_OFFLINE), QUEUE),
    JobState.RUNNING: "cyxnode job watch {job}",
    JobState.READY: FETCH,
    JobState.ENDED: "",
}


@dataclass(frozen=True, slots=True)
class RunView:
    """The state of a job or a run. Commands, Python, routes and the page show this, and derive none of their own."""

    state: JobState
    outcome: Outcome | None = None  # It is set if the state is ENDED, and once the worker of a READY job has told it.
    activity: JobActivity = JobActivity()  # noqa: RUF009 - frozen

    @staticmethod
    def of(job_log: JobLog, now_ms: int, *, running: bool, report: JobActivity | None = None) -> RunView:
        """Return a job's view. `running` is whether a process follows it; `report` is used if none does."""
        activity = job_activity(job_log, now_ms, running=running, report=report)
        if activity.state is JobState.ENDED and not job_log.ended:
            return RunView(JobState.ENDED, Outcome.COMPLETED if job_log.account.started else Outcome.UNSOLD, activity)
        outcome = job_log.outcome if running else known_outcome(job_log)
        return RunView(JobState.CANCELLING if job_log.is_cancelling else activity.state, outcome, activity)

    @property
    def label(self) -> str:
        """The word that users see: the outcome of a job that has ended, and else its state."""
        return self.outcome or JobState(self.state).label

    def __str__(self) -> str:
        detail = self.activity.detail if self.state == self.activity.state else str(self.activity)
        return f"{self.label}, {detail}" if detail and self.outcome is None else self.label

    def with_reason(self, reason: str) -> str:
        """Return the line `status` of a job's summary."""
        return f"{self}: {reason}" if reason and reason != str(self) else str(self)


def known_outcome(job_log: JobLog) -> Outcome | None:
    """Return a job's outcome, which its worker may have reported before the result is fetched."""
    end = job_log.reported_end
    return job_log.outcome if end is None or job_log.is_cancelling else end.outcome


def run_name(job_log: JobLog) -> str:
    """Return the name of a job's run. Without one, that is the start of its first id, which finds the job too."""
    if job_log.placed is not None and job_log.placed.name:
        return job_log.placed.name
    return base58(job_log.jobs[0].job)[:ID_SHOWN] if job_log.jobs else job_log.name


def step_counts(job_log: JobLog) -> tuple[int | None, int | None]:
    """Return the steps in a training's result and those that were ordered. Each is None if it is not known."""
    if job_log.placed is None or not job_log.placed.run:
        return None, None
    return job_log.done_units, RunLink.decode(job_log.placed.run).steps


def job_activity(job_log: JobLog, now_ms: int, *, running: bool, report: JobActivity | None = None) -> JobActivity:
    """Return what a job is doing, whether or not it is being cancelled."""
    if job_log.ended:
        activity = JobActivity(JobState.ENDED, plain(job_log.shortcoming))
    elif not (traits(job_log.kind).has_contracts or running):
        activity = JobActivity(JobState.STOPPED, COMMAND_EXITED)
    elif traits(job_log.kind).is_interactive and not running and job_log.account.is_final:
        activity = JobActivity(JobState.ENDED, "the process that had the chat has exited")
    elif job_log.archived is not None or traits(job_log.kind).is_interactive:
        activity = JobActivity(JobState.RUNNING if running else JobState.STOPPED, next_command=EXPLAIN)
    elif job_log.is_conversation and not running:
        activity = JobActivity(JobState.STOPPED, "the process that had its prompts has exited", FETCH)
    elif running:
        activity = _followed_activity(job_log, now_ms)
    else:
        activity = _detached_activity(job_log, now_ms, report)
    if job_log.stopping is not None and activity.state == JobState.RUNNING and not activity.reason:
        activity = with_detail(replace(activity, reason=job_log.stopping.reason), now_ms)
    if traits(job_log.kind).counts_seconds and activity.state == JobState.RUNNING:
        activity = replace(activity, next_command="cyxnode job logs {job} --follow")
    if not traits(job_log.kind).has_contracts and activity.state == JobState.RUNNING:
        activity = replace(activity, next_command="cyxnode job status {job}")
    return with_next_command(activity, job_log.name)


def with_next_command(activity: JobActivity, job: str) -> JobActivity:
    """Return the activity with the command that its buyer needs next for the job with this id."""
    command = activity.next_command or _NEXT_COMMANDS.get(activity.state, EXPLAIN)
    return replace(activity, next_command=command.format(job=job[:ID_SHOWN]))


def needs_report(job_log: JobLog) -> bool:
    """Return whether only its worker knows what a detached job is doing, or how it has ended."""
    contract = job_log.contract
    if job_log.ended or contract is None or job_log.placed is None or job_log.is_conversation:
        return False
    return job_log.reported_end is None and "left" not in job_log.details


def contract_activity(contract: Contract, kind: str) -> JobActivity | None:
    """Return a detached job's activity if its contract alone shows that it is ready or has stopped."""
    if _is_complete(contract, kind):
        return READY
    if not contract.closed:
        return None
    detail = f"its contract closed with {contract.paid_units:,} of {contract.terms.units:,} units paid"
    return detached_activity(detail)


def detached_activity(detail: str) -> JobActivity:
    """Return the activity of a job that goes on only once a process resumes it."""
    return with_blocker(JobActivity(), Blocker.of(BlockerCause.DETACHED, detail))


def _is_complete(contract: Contract, kind: str) -> bool:
    return contract.paid_units == contract.terms.units or (traits(kind).has_single_claim and contract.paid_units > 0)


def _followed_activity(job_log: JobLog, now_ms: int) -> JobActivity:
    if (blocker := job_log.blocker) is not None:
        if blocker.cause in DELAY_CAUSES and job_log.delay is not None:
            return with_blocker(delay_activity(job_log.delay, now_ms), replace(blocker, detail=job_log.delay.detail))
        activity = with_blocker(JobActivity(), blocker)
        is_for_sale = blocker.cause is BlockerCause.CHAIN and job_log.phase in (JobPhase.DRAFT, JobPhase.ANNOUNCED)
        return replace(activity, state=JobState.SUBMITTED) if is_for_sale else activity
    if job_log.phase in (JobPhase.DRAFT, JobPhase.ANNOUNCED):
        return JobActivity(JobState.SUBMITTED, "no provider has taken it yet")
    if job_log.phase is JobPhase.AWARDED:
        return JobActivity(
            JobState.SUBMITTED, "its worker is starting" if job_log.is_conversation else "its data is being uploaded"
        )
    report = None if traits(job_log.kind).counts_seconds else job_log.worked
    progress = None if report is None else report[1].progress_ppm / MICRO
    task = plain(job_log.task) or ("jurors are verifying a claim" if job_log.phase is JobPhase.CLAIMED else "")
    return with_detail(
        JobActivity(JobState.RUNNING, progress=progress, reason=task, ends_at_ms=_end_ms(job_log)), now_ms
    )


def _end_ms(job_log: JobLog) -> int | None:
    """Return when a training should end at its measured speed, or None before its first step."""
    if job_log.worked is None:
        return None
    at_ms, report = job_log.worked
    metrics = report.metrics
    if not (report.progress_ppm and metrics.step_time_us and metrics.curve):
        return None
    step = metrics.curve[-1][0]
    total = round(step * MICRO / report.progress_ppm)
    if job_log.stopping is not None and job_log.stopping.last_unit is not None:
        total = max(step, job_log.stopping.last_unit)
    rest_s = remaining_s(step, total, metrics.step_time_us / MICRO, INSTALMENT_S if job_log.min_jury else None)
    return local_forecast(at_ms + round(1_000 * rest_s), at_ms, at_ms)


def _with_reason(activity: JobActivity, reason: str) -> JobActivity:
    reason = plain(reason)
    return replace(activity, detail=f"{reason}; {activity.detail}", reason=reason) if reason else activity


def _detached_activity(job_log: JobLog, now_ms: int, report: JobActivity | None) -> JobActivity:
    contract = job_log.contract
    blocker = job_log.blocker
    if job_log.job is None:
        return JobActivity(JobState.STOPPED, NEVER_ANNOUNCED)
    if job_log.reported_end is not None:
        return READY
    if blocker is not None and blocker.cause in (BlockerCause.STOPPED, BlockerCause.AWAITING_JURY, BlockerCause.UNSOLD):
        activity = with_blocker(JobActivity(reason=plain(job_log.interruption)), replace(blocker, ended_by="buyer"))
        return replace(activity, state=JobState.STOPPED)
    if contract is None:
        record = job_log.costs.contracts.get(job_log.job)
        if job_log.bound is None or (record is not None and record.status in ("unsold", "unknown")):
            return _with_reason(detached_activity("no worker has it"), job_log.interruption)
    elif closed_activity := contract_activity(contract, job_log.kind):
        if closed_activity.state != JobState.STOPPED:
            return closed_activity
        is_reported = report is not None and report.state == JobState.STOPPED
        return _with_reason(closed_activity, report.reason if report and is_reported else job_log.interruption)
    if job_log.interruption:
        return _with_reason(detached_activity("no worker has it"), job_log.interruption)
    if report is not None and report.state != JobState.UNKNOWN:
        return report
    parts = [report.detail if report is not None else "its worker has not been asked"]
    if job_log.delay is not None:
        parts.append(f"it was {job_log.delay.state} at {clock_text(job_log.delay.heard_at_ms, now_ms)}")
    is_held_up = blocker is not None and blocker.cause in PAYMENT_CAUSES  # Its choices may still be open.
    return JobActivity(JobState.UNKNOWN, "; ".join(parts), blocker=blocker if is_held_up else None)
