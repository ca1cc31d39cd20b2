"""The words that releases up to 0.5.0 gave a job in each view. Programs read them, so they stay beside `job_state`."""

from __future__ import annotations

from ...protocol.evidence.verification import NOT_VERIFIED
from ...scheduler.buyer.log.phases import Outcome
from ..record.run_view import RunView
from ..record.states import JobState
from .summary import JobSummary

_DASHBOARD_WORDS = {"draft": "queued", "claimed": "verifying", "carried": "verified", "settled": "completed"}


def status_text(view: RunView, reason: str) -> str:
    """Return the line `status` of a job's summary, in which scripts look for "settled"."""
    text = "settled" if view.outcome is Outcome.COMPLETED else str(view)
    return f"{text}: {reason}" if reason and reason != text else text


def phase_word(phase: str, *, is_verified: bool) -> str:
    """Return the dashboard's word for a phase."""
    return "paid" if phase == "carried" and not is_verified else _DASHBOARD_WORDS.get(phase, phase)


def dashboard_status(summary: JobSummary) -> str:
    """Return `status` for `cyxnode status --json`."""
    if summary.outcome is Outcome.FAILED:
        return "failed"
    is_verified = bool(summary.verified_by) and summary.verification.verdict != NOT_VERIFIED
    return "detached" if summary.left else phase_word(summary.status, is_verified=is_verified)


def jobs_api_status(summary: JobSummary) -> str:
    """Return `status` for `/v1/jobs`."""
    if summary.outcome is not None:
        return "completed" if summary.outcome.is_success else "failed"
    is_pending = not summary.worker or summary.activity.state in (JobState.QUEUED, JobState.DOWNLOADING)
    return "pending" if is_pending else "running"


def studio_state(view: RunView, job: JobSummary | None, run_status: str | None) -> str:
    """Return `state` for `/v1/studio/runs`. `run_status` is that of `/v1/runs`, if the gateway has ordered the run."""
    if run_status is not None and view.state == JobState.ENDED:
        return "completed" if run_status == "succeeded" else run_status
    is_of_run = run_status is not None and view.state in (JobState.SAVING, JobState.UNKNOWN)
    if job is None or is_of_run or run_status == "cancelled":
        return view.state
    state = job.activity.state
    status = dashboard_status(job)
    is_verifying = (state, status) == (JobState.RUNNING, "verifying")
    return status if is_verifying or state in (JobState.ENDED, JobState.UNKNOWN) else state
