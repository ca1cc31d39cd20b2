"""Reads from a run's jobs its state, what was verified of it, what it waits for, and its rule for dead steps."""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import replace

from ...client.record.activity import JobActivity
from ...client.record.reader import DEAD_STEP_SETTING, RecordedRun, with_dead_step_rule
from ...client.record.run_view import RunView
from ...client.record.states import JobState
from ...client.requester.job_index import JobIndex
from ...client.requester.session import JobSession
from ...protocol.errors import LocalError
from ...protocol.evidence.verification import PaidUnits, combined_verification, verification_of
from ...scheduler.buyer.log.phases import Outcome
from .stored import StoredRun


def with_verdict(run: StoredRun, job_index: JobIndex) -> StoredRun:
    """Return the run with its current `verification` and `waiting`. A run that has its result keeps the stored one."""
    if run.verification is not None:
        return run
    try:
        job_logs = [job_index.find(job) for job in (run.jobs if run.spec.get("nodes") else run.jobs[-1:])]
    except LocalError:  # The journal keeps a limited number of jobs.
        unknown = verification_of(kind="train", jury=None, ended=True, paid=[PaidUnits("unknown")])
        return replace(run, verification=unknown)
    parts = [job_log.verification for job_log in job_logs]
    verification = parts[0] if len(parts) == 1 else combined_verification(parts, ended=not run.is_active)
    waits = (job_log.decision for job_log in job_logs if job_log.decision)
    return replace(run, verification=verification, waiting=next(waits, ""))


def with_applied_settings(run: StoredRun, record: RecordedRun | None) -> StoredRun:
    """Return the run as it is shown, with the rule for dead steps among its settings.

    The result must not be stored, since a rerun would take that rule for its user's choice.
    """
    if run.settings is None:
        return run
    if record is not None:
        with suppress(LocalError):  # A damaged record must not hide the run.
            return replace(run, settings=with_dead_step_rule(run.settings, record))
    return replace(run, settings={DEAD_STEP_SETTING: True} | run.settings)


def view_of(run: StoredRun, session: JobSession) -> RunView:
    """Return a run's state, which is that of its newest open job while it has one."""
    if not run.is_active:
        return RunView(JobState.ENDED, run.outcome or _older_outcome(run, session.job_index))
    job_logs = filter(None, map(session.job_index.lookup, reversed(run.jobs[-(run.spec.get("nodes") or 1) :])))
    if (job_log := next((job_log for job_log in job_logs if not job_log.ended), None)) is not None:
        view = session.view(job_log)
    else:
        view = RunView(JobState.SAVING if run.jobs else JobState.PREPARING, activity=JobActivity(JobState.ENDED))
    return RunView(JobState.CANCELLING, activity=view.activity) if run.status == "cancelled" else view


def _older_outcome(run: StoredRun, job_index: JobIndex) -> Outcome:
    """Return the outcome of a run that stored none. Its job tells why it has delivered less than all its steps."""
    job_log = job_index.lookup(run.jobs[-1]) if run.jobs else None
    outcome = None if job_log is None else job_log.outcome
    if run.status == "succeeded":
        return outcome or Outcome.COMPLETED
    if run.status == "cancelled":
        return Outcome.CANCELLED
    return Outcome.FAILED if outcome is None or outcome.is_success else outcome
