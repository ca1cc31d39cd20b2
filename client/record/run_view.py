"""Derives a job's activity from its log, its contract and, if it is detached, from its worker's report."""

from __future__ import annotations

from dataclasses import replace

from ...common.text import clock_text, plain
from ...protocol.contract.accounts import Contract
from ...protocol.limits.deal import RESULTS_KEPT_S, WORKER_SILENT_S
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import INSTALMENT_S
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.log.phases import JobPhase
from ...scheduler.buyer.log.waits import NO_JURORS, NO_JURY_TO_SELL, REFUSED, STOPPED, Wait
from ..limits import ID_SHOWN
from .activity import DELAYED_STATES, ActivityState, JobActivity, delay_activity, local_forecast, with_detail
from .duration import remaining_s

FETCH = "cyxnode job result {job}"
EXPLAIN = "cyxnode job explain {job}"
_WAITS: dict[str, tuple[ActivityState, str]] = {
    NO_JURORS: ("waiting for a juror", EXPLAIN),
    NO_JURY_TO_SELL: ("waiting for a juror", EXPLAIN),
    REFUSED: ("stopped", EXPLAIN),
    STOPPED: ("stopped", "cyxnode job retry {job}"),
}
_NEXT_COMMANDS = {
    **dict.fromkeys((*DELAYED_STATES, "worker offline"), "cyxnode queue"),
    "running": "cyxnode job watch {job}",
    "ready": FETCH,
    "ended": "",
}


def job_activity(job_log: JobLog, now_ms: int, *, running: bool, report: JobActivity | None = None) -> JobActivity:
    """Return what a job is doing. `running` is whether a process follows it; `report` is used if none does."""
    if job_log.ended:
        activity = JobActivity("ended", plain(job_log.shortcoming))
    elif job_log.archived is not None or (job_log.placed is not None and job_log.placed.kind == "converse"):
        activity = JobActivity("running" if running else "stopped", next_command=EXPLAIN)
    elif job_log.is_conversation and not running:
        activity = JobActivity("stopped", "the process that had its prompts has exited", FETCH)
    elif running:
        activity = _followed_activity(job_log, now_ms)
    else:
        activity = _detached_activity(job_log, now_ms, report)
    return with_next_command(activity, job_log.name)


def with_next_command(activity: JobActivity, job: str) -> JobActivity:
    """Return the activity with the command that its buyer needs next for the job with this id."""
    command = activity.next_command or _NEXT_COMMANDS.get(activity.state, EXPLAIN)
    return replace(activity, next_command=command.format(job=job[:ID_SHOWN]))


def stored_contract(job_log: JobLog) -> Contract | None:
    """Return the job's current contract as it was last read from the chain."""
    record = None if job_log.job is None else job_log.costs.contracts.get(job_log.job)
    return None if record is None else record.contract


def needs_report(job_log: JobLog) -> bool:
    """Return whether only its worker knows what a detached job is doing, or why it has stopped."""
    contract = stored_contract(job_log)
    if job_log.ended or contract is None or job_log.placed is None or job_log.is_conversation:
        return False
    return not _is_complete(contract, job_log.placed.kind) and "left" not in job_log.details


def contract_activity(contract: Contract, kind: str, started_ms: int, now_ms: int) -> JobActivity | None:
    """Return a detached job's activity if its contract alone shows that it is ready or has stopped."""
    if _is_complete(contract, kind):
        kept_until_ms = started_ms + int(1_000 * RESULTS_KEPT_S)
        if kept_until_ms > now_ms:
            return JobActivity("ready", f"kept at least until {clock_text(kept_until_ms, now_ms)}", progress=1.0)
        return JobActivity("ready", "kept unless its worker needs the disk space", progress=1.0)
    if not contract.closed:
        return None
    units = {"train": "steps", "predict": "batches"}.get(kind, "units")
    detail = f"its contract closed with {contract.paid_units:,} of {contract.terms.units:,} {units} paid"
    return JobActivity("stopped", detail, FETCH)


def _is_complete(contract: Contract, kind: str) -> bool:
    # An inference job has one claim, and its completions may be shorter than the contract allows.
    return contract.paid_units == contract.terms.units or (kind == "infer" and contract.paid_units > 0)


def _wait_activity(wait: Wait) -> JobActivity:
    state, command = _WAITS[wait.stage]
    return JobActivity(state, plain(wait.cause if wait.stage == REFUSED else wait.detail), command)


def _followed_activity(job_log: JobLog, now_ms: int) -> JobActivity:
    if _is_worker_away(job_log, now_ms):
        return JobActivity("worker offline", "the job continues when its worker is back")
    if job_log.delay is not None:
        return delay_activity(job_log.delay, now_ms)
    if job_log.wait is not None:
        return _wait_activity(job_log.wait)
    if job_log.phase in (JobPhase.DRAFT, JobPhase.QUEUED):
        return JobActivity("submitted", "no provider has taken it yet")
    if job_log.phase is JobPhase.AWARDED:
        return JobActivity(
            "submitted", "its worker is starting" if job_log.is_conversation else "its data is being uploaded"
        )
    progress = None if job_log.worked is None else job_log.worked[1].progress_ppm / MICRO
    task = plain(job_log.task) or ("jurors are verifying a claim" if job_log.phase is JobPhase.CLAIMED else "")
    return with_detail(JobActivity("running", progress=progress, reason=task, ends_at_ms=_end_ms(job_log)), now_ms)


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
    rest_s = remaining_s(step, total, metrics.step_time_us / MICRO, INSTALMENT_S if job_log.min_jury else None)
    return local_forecast(at_ms + round(1_000 * rest_s), at_ms, at_ms)


def _is_worker_away(job_log: JobLog, now_ms: int) -> bool:
    heard_ms = max(job_log.worked[0] if job_log.worked else 0, job_log.delay.heard_at_ms if job_log.delay else 0)
    return "waiting for worker" in job_log.details and now_ms - heard_ms > 1_000 * WORKER_SILENT_S


def _detached_activity(job_log: JobLog, now_ms: int, report: JobActivity | None) -> JobActivity:
    contract = stored_contract(job_log)
    wait = job_log.wait
    if job_log.job is None:
        return JobActivity("stopped", "it was never announced, so submit it again")
    if wait is not None and wait.stage in (STOPPED, NO_JURY_TO_SELL):
        return replace(_wait_activity(wait), state="stopped")
    if contract is None:
        record = job_log.costs.contracts.get(job_log.job)
        if job_log.bound is None or (record is not None and record.status in ("unsold", "unknown")):
            return JobActivity("stopped", "no worker has it", FETCH)
    elif activity := contract_activity(
        contract, job_log.placed.kind if job_log.placed else "", job_log.since_ms, now_ms
    ):
        if activity.state == "stopped" and report is not None and report.state == "stopped":
            return replace(activity, detail=f"{report.reason}; {activity.detail}", reason=report.reason)
        return activity
    if report is not None and report.state != "unknown":
        return report
    parts = [report.detail if report is not None else "its worker has not been asked"]
    if job_log.delay is not None:
        parts.append(f"it was {job_log.delay.state} at {clock_text(job_log.delay.heard_at_ms, now_ms)}")
    return JobActivity("unknown", "; ".join(parts))
