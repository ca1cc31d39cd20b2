"""The person behind a buyer on a private network, who decides what happens to a job that waits.

When jurors are missing or refuse, a simulated user runs `job accept` for the share of jobs in `--accepts`. Otherwise
that user retries a refused job, and cancels one that keeps waiting while all members are online.
"""

from __future__ import annotations

from contextlib import suppress
from random import Random

import trio

from ...protocol.errors import CyxError, LocalError
from ...protocol.limits.shared import SLOT_MS
from ...scheduler.buyer.decisions import Decisions
from ...scheduler.buyer.log.blocker import PAYMENT_CAUSES, BlockerCause, JobPaused
from ...scheduler.buyer.log.job_log import JobLog, numbers_kept, read_job_log
from ...scheduler.buyer.request import JobResult
from .interruptions import RESUME_AFTER_S, RESUMES_MAX, discard_result
from .market_job import MarketJob
from .world import Peer, World, waits_of

LOOK_INTERVAL_S = 10.0
PATIENCE_JUDGING_PERIODS = 2
"""How long a user watches a job wait while every member is online. A claim can be repeated within that time."""
WAITING_FOR_WORKER = "waiting for worker"


async def attend(world: World, buyer: Peer, job: MarketJob) -> None:
    """Look at a job regularly, and use `job accept`, `job retry` or `job cancel` while it says that it waits.

    A job that hangs without saying so is left alone, so that the auditor finds it.
    """
    accepts = Random(f"{world.plan.seed}/accepts/{job.number}").random() < world.plan.accepts
    patience_s = PATIENCE_JUDGING_PERIODS * waits_of(world.plan).judging * SLOT_MS / 1_000
    waited_s = 0.0
    while True:
        await trio.sleep(LOOK_INTERVAL_S)
        service = buyer.service
        if service is None or not service.runs or job.abandoned_wait:
            continue
        job_log = service.runs[0].recorder.job_log
        wait = job_log.blocker if job_log.decision else None
        is_silent = job_log.blocker is not None and job_log.blocker.cause is BlockerCause.WORKER_SILENT
        is_waiting = wait is not None or is_silent or job.last_stage == WAITING_FOR_WORKER
        waited_s = waited_s + LOOK_INTERVAL_S if is_waiting and not world.is_any_member_away() else 0.0
        with suppress(CyxError):  # The user tries again at the next look.
            if waited_s > patience_s:
                job.abandoned_wait = WAITING_FOR_WORKER if wait is None else str(wait)
                await service.cancel()
            elif wait is not None and accepts and wait.cause in PAYMENT_CAUSES:
                await _accept(service.decisions, job_log, job)
            elif wait is not None and wait.cause is BlockerCause.REFUSED:
                job.second_command = str(wait)
                await service.decisions.drop_refused_claim(job_log)


async def finish_cancellation(buyer: Peer, job: MarketJob) -> JobResult | None:
    """If the buyer's latest job is cancelled and its work waits, run `job accept` and `job result` as advised."""
    service = buyer.service
    assert service is not None
    for _ in range(RESUMES_MAX):
        job_log = read_job_log(buyer.journal, max(numbers_kept(buyer.journal)))
        if job_log is None or job_log.stop is None or job_log.bound is None:
            break
        with suppress(CyxError):
            await _accept(service.decisions, job_log, job)
        with suppress(JobPaused), service.running(discard_result) as run:
            return await run.resume(job_log)
        await trio.sleep(RESUME_AFTER_S)
    return None


async def _accept(decisions: Decisions, job_log: JobLog, job: MarketJob) -> None:
    """Run `job accept`, and record for how many units the user has signed."""
    earlier_units = job.accepted_units
    job.accepted_units = 2**32  # If the command is interrupted, it is unknown what it has signed.
    try:
        job.accepted_units = earlier_units + (await decisions.accept(job_log)).units
    except LocalError:
        job.accepted_units = earlier_units
