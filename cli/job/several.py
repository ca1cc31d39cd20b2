"""Lets a `job` command take several jobs. All names are resolved first, and one job's error hides no other job."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING

import click
import trio

from ...client.account import Account
from ...client.profile import Profile
from ...client.seeds import SeedSources
from ...common.screen import Show, progress_bar
from ...common.text import plain
from ...protocol.errors import CyxError, first_error
from ..options.display import current_display
from ..options.paying import send_policy
from .accounts import account_for

if TYPE_CHECKING:
    from ...client.requester.job_index import JobIndex
    from ...client.requester.session import JobSession
    from ...scheduler.buyer.log.job_log import JobLog

job_ids_argument = click.argument("job_ids", nargs=-1, required=True, metavar="JOB_ID...")


def is_one_job(job_index: JobIndex, texts: Sequence[str]) -> bool:
    return len(texts) == 1 and not job_index.sweep(texts[0])


def find_jobs(job_index: JobIndex, texts: Iterable[str], find: Callable[[str], JobLog]) -> list[JobLog]:
    """Return the job that `find` gives for each text, without repetitions. A sweep's name stands for its runs' jobs."""
    job_logs = []
    for text in texts:
        records = job_index.sweep(text)
        job_logs += [job_log for record in records for job_log in job_index.logs_of(record)[-1:]]
        job_logs += [] if records else [find(text)]
    return list({job_log.number: job_log for job_log in job_logs}.values())


def report_runs_without_job(job_index: JobIndex, texts: Iterable[str]) -> int:
    """Name the runs that `find_jobs` leaves out, since they were never submitted. Return how many there are."""
    records = [record for text in texts for record in job_index.sweep(text) if not record.numbers]
    for record in records:
        click.echo(plain(f"error: {record.name}: has no job: {job_index.summary(record).activity}"), err=True)
    return len(records)


def report_each(job_logs: Iterable[JobLog], report: Callable[[JobLog], int | None]) -> int:
    """Call `report` for each job, print its error if it raises one, and return the first exit code other than 0."""
    from ...client.record.run_view import run_name

    codes = []
    for job_log in job_logs:
        try:
            codes.append(report(job_log))
        except Exception as failure:
            if not isinstance(error := first_error(failure), CyxError):
                raise
            click.echo(plain(f"error: {run_name(job_log)}: {error}"), err=True)
            codes.append(error.exit_code)
    return next(filter(None, codes), 0)


def work_on_each(
    profile: Profile,
    bootstrap: SeedSources,
    job_logs: Sequence[JobLog],
    work: Callable[[JobSession, str], Awaitable[object]],
) -> dict[int, CyxError]:
    """Call `work` for all jobs at once in one session, show their progress, and return the errors by job number."""
    from ...client.requester.session import open_session
    from ...client.runs.several import JobsProgress, for_each

    async def run(account: Account, show: Show) -> dict[int, CyxError]:
        async with open_session(account) as session:

            def read_logs() -> list[JobLog]:
                return list(filter(None, (session.job_index.lookup(job_log.name) for job_log in job_logs)))

            async with JobsProgress(current_display(), show).showing(session, read_logs):
                return await for_each(job_logs, partial(work, session))

    if not job_logs:
        return {}
    accounts = (account_for(profile, bootstrap, job_log) for job_log in job_logs if job_log.jobs)
    try:
        with progress_bar("jobs") as show:
            return trio.run(run, next(accounts, Account(profile, bootstrap, policy=send_policy())), show)
    except Exception as failure:
        if not isinstance(error := first_error(failure), CyxError):
            raise
        return {job_log.number: error for job_log in job_logs}
