"""Reads from a run's jobs what was verified of it, and what it waits for."""

from __future__ import annotations

from msgspec.structs import replace

from ...client.record.activity import JobActivity
from ...client.record.run_view import job_activity
from ...client.requester.job_index import JobIndex
from ...client.requester.session import JobSession
from ...protocol.errors import LocalError
from ...protocol.evidence.verification import PaidUnits, combined_verification, verification_of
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
    waits = (job_log.wait.text(job_log.name) for job_log in job_logs if job_log.wait is not None)
    return replace(run, verification=verification, waiting=next(waits, ""))


def run_activity(run: StoredRun, session: JobSession) -> JobActivity | None:
    """Return what the run's latest job is doing, or None if it has no job yet or has ended."""
    if not run.is_active or not run.jobs or (job_log := session.job_index.lookup(run.jobs[-1])) is None:
        return None
    return job_activity(job_log, session.service.party.wire.clock.unix_ms(), running=True)
