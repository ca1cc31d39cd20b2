"""Reads the jobs that `job list` and `job status` show, with what the chain and their workers say about them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from ...common.extensions import part_for_kind
from .accounts import updated_job_index
from .detached import read_reports
from .extension import JobDetails, KindCommands

if TYPE_CHECKING:
    from ...client.record.job_record import JobRecord
    from ...client.requester.job_index import JobIndex
    from ...client.requester.summary import JobSummary
    from ...scheduler.buyer.log.job_log import JobLog


@dataclass(slots=True)
class ShownJob:
    """A record with the logs of its jobs. One contract of a chat, or one job of several, is shown without a record."""

    record: JobRecord | None
    job_logs: list[JobLog]
    details: JobDetails | None = None
    summary: JobSummary = field(init=False)


def read_jobs(
    home: Path, name: str, rpc: str | None, program: str | None, select: Callable[[JobIndex], list[ShownJob]]
) -> tuple[JobIndex, list[ShownJob]]:
    """Return the closed job index, and the jobs that `select` picks with their current summaries."""
    from ...client.requester.summary import summarise_record

    jobs = list[ShownJob]()

    def select_logs(job_index: JobIndex) -> list[JobLog]:
        # A record without its logs is newer than this snapshot, or its journal was deleted.
        jobs[:] = (job for job in select(job_index) if job.job_logs or not (job.record and job.record.numbers))
        for job in jobs:
            if job.job_logs and (kind_commands := part_for_kind(KindCommands, job.job_logs[-1].kind)) is not None:
                job.details = kind_commands.details(job.job_logs[-1])
        return [job_log for job in jobs for job_log in job.job_logs]

    job_index, job_logs = updated_job_index(home, name, rpc, program, select_logs)
    reports = read_reports(job_index, job_logs, program)
    for job in jobs:
        summaries = [job_index.job_summary(job_log, reports) for job_log in job.job_logs]
        job.summary = summaries[0] if job.record is None else summarise_record(job.record, summaries)
    return job_index, jobs
