"""Decides how long a job without a worker waits for jurors, and logs why it pauses."""

from __future__ import annotations

from ...protocol.errors import ExecutionFailed
from ...protocol.limits.job import RESALE_TIMEOUT_S
from ...protocol.messages.trade import Reason
from ..contract.events import Reached
from ..contract.stage_facts import StageFacts, stage_detail
from .auction.auction import Unsold
from .jury import JuryChoice
from .log.delays import Delay
from .log.waits import NO_JURY_TO_SELL, WAIT_OVER, Wait
from .log.waits import JobPaused as JobPaused
from .recorder import JobRecorder


class JobStopped(JobPaused, ExecutionFailed):
    """A job is paused after a failed claim or for lack of a jury.

    It is also an ExecutionFailed, which programs written for release 0.4.0 catch when a job cannot be verified.
    """


def wait_for_jurors_s(recorder: JobRecorder, jury: JuryChoice | None, unsold: Unsold) -> float:
    """If nodes have declined for lack of jurors, log that and return how long to keep offering the job."""
    if jury is None or not (jury.is_decided and jury.min_jury) or Reason.ROLL not in unsold.reasons.values():
        if recorder.job_log.wait is not None:
            recorder.stage(WAIT_OVER, "no node declines for lack of jurors")
        return 0.0
    recorder.stage(NO_JURY_TO_SELL, "it began with a jury, and keeps it")
    return RESALE_TIMEOUT_S


def ask_buyer(recorder: JobRecorder, wait: Wait) -> JobStopped:
    """Log that a job needs its buyer's decision, and return the error that lists the choices."""
    recorder.stage(wait.stage, wait.detail)
    return JobStopped(wait.cause, field="job", fix="; or ".join(wait.choices(recorder.job_log.name)))


def cancel_pending(job: str, obstacle: Wait | Delay) -> JobPaused:
    """Return the error for a cancelled job whose computed work cannot be claimed yet."""
    is_wait = isinstance(obstacle, Wait)
    cause = obstacle.cause if isinstance(obstacle, Wait) else f"it is {obstacle.state} ({obstacle.detail})"
    fix = f"take it unverified with cyxnode job accept {job}, or " * is_wait + f"run cyxnode job result {job} later"
    return JobPaused(f"is cancelled, and its worker keeps the computed work, but {cause}", field="job", fix=fix)


def pause(recorder: JobRecorder, facts: StageFacts) -> JobPaused:
    """Log that a partly paid job has found no worker, and return the error that says how to resume it."""
    name = recorder.job_log.name
    recorder.emit(Reached.of("paused", facts))
    fix = f"cyxnode job result {name} resubmits the rest; cyxnode job cancel {name} keeps the partial result"
    return JobPaused(stage_detail("paused", facts), field="job", fix=fix).caused_by(*facts.cause_codes)
