"""Finds out what the jobs that no process follows are doing."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...client.record.states import JobState
from ...common.text import plain
from ...protocol.errors import CyxError
from ...protocol.units import base58

if TYPE_CHECKING:
    from ...client.account import Account
    from ...client.record.activity import JobActivity
    from ...client.requester.job_index import JobIndex
    from ...scheduler.buyer.log.job_log import JobLog

WORKER_ASKED_S = 15.0  # the time for joining the network and asking the workers


def asking_account(identity: Path, rpc: str, program: str | None, job_log: JobLog) -> Account:
    """Return the account with which a command asks a job's worker. It requests no funds."""
    from ...client.account import find_account

    program = program or base58(job_log.jobs[-1].program)
    return find_account(home=identity.parent, name=identity.name, rpc=rpc, program=program, faucet=False)


def read_reports(job_index: JobIndex, job_logs: Sequence[JobLog], program: str | None) -> dict[int, JobActivity]:
    """Ask the workers of the detached jobs among `job_logs`, and return their reports by job number.

    The network is joined only if there is such a job.
    """
    from ...client.network.outage import chain_fallback
    from ...client.record.activity import JobActivity
    from ...client.record.run_view import needs_report

    folder = job_index.folder
    job_logs = [job_log for job_log in job_logs if needs_report(job_log) and not job_index.running(job_log)]
    cause = "the chain cannot be read" if job_index.chain_problem else "its worker could not be asked"
    reports = {job_log.number: JobActivity(JobState.UNKNOWN, cause) for job_log in job_logs}
    can_ask = job_logs and (not job_index.chain_problem or chain_fallback(folder.parent, job_index.rpc))
    if can_ask and (folder / "key.json").is_file():
        try:
            account = asking_account(folder, job_index.rpc, program, job_logs[0])
            trio.run(_ask_without_chain if job_index.chain_problem else _ask_workers, account, job_logs, reports)
        except (CyxError, trio.TooSlowError) as error:
            click.echo(f"warning: a worker could not be asked: {plain(str(error)) or 'no answer'}", err=True)
    return reports


async def _ask_without_chain(account: Account, job_logs: Sequence[JobLog], reports: dict[int, JobActivity]) -> None:
    from ...client.network.outage import open_without_chain
    from ...client.requester.worker_reports import ask_workers
    from ...ledger.journal import MemoryJournal

    async with open_without_chain(account.profile.home) as presence:
        for job_log in job_logs:
            job_log.journal = MemoryJournal()  # Its snapshot is closed, and the workers are asked again next time.
        reports.update(await ask_workers(presence, job_logs, is_chain_off=True))


async def _ask_workers(account: Account, job_logs: Sequence[JobLog], reports: dict[int, JobActivity]) -> None:
    from ...client.requester.session import open_session
    from ...client.requester.worker_reports import ask_workers

    with trio.fail_after(WORKER_ASKED_S):
        async with open_session(account) as session:
            for job_log in job_logs:
                job_log.journal = session.service.party.journal  # It was read from a snapshot.
            reports.update(await ask_workers(session.service.presence, job_logs))
            for job_log in job_logs:
                report = reports[job_log.number]
                if report.state in (JobState.UNKNOWN, JobState.STOPPED):  # It may have ended since the chain was read.
                    await session.service.funds.bookkeeper.try_update(job_log.number)
                    job_log.costs = session.job_index.find(job_log.name).costs
