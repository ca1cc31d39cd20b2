"""Finds out what the jobs that no process follows are doing."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click
import trio

from ...client.record.states import DELAYS, JobState
from ...common.text import plain
from ...protocol.errors import CyxError
from ...protocol.units import base58

if TYPE_CHECKING:
    from ...client.account import Account
    from ...client.record.activity import JobActivity
    from ...client.requester.explanation import OnChain
    from ...client.requester.job_index import JobIndex
    from ...scheduler.buyer.log.job_log import JobLog

WORKER_ASKED_S = 15.0  # the time for joining the network and asking the workers


def read_chain_state(job_index: JobIndex, job_log: JobLog, rpc: str | None, program: str | None) -> OnChain | None:
    """Return the on-chain state of an unfinished job, and update `job_log.wait` in memory."""
    from ...client.requester.explanation import OnChain
    from ...client.requester.job_index import ask_chain
    from ...ledger.client.endpoint import check_url
    from ...scheduler.buyer.log.waits import NO_JURORS, REFUSED

    if job_log.ended or not (rpc := job_index.rpc or rpc):
        return None
    if job_index.rpc and job_index.chain_problem:
        check_url(rpc)  # A malformed --rpc is an error, and not an outage.
        return OnChain(fault=job_index.chain_problem)
    chain = trio.run(ask_chain, rpc, program, job_log)
    if chain is not None and not chain.fault and (job_log.wait is None or job_log.wait.stage in (NO_JURORS, REFUSED)):
        job_log.wait = chain.wait
    return chain


def read_reports(job_index: JobIndex, job_logs: Sequence[JobLog], program: str | None) -> dict[int, JobActivity]:
    """Ask the workers of the detached jobs among `job_logs`, and return their reports by job number.

    The network is joined only if there is such a job. A wait for jurors or a refusal also updates `JobLog.wait`.
    """
    from ...client.account import find_account
    from ...client.record.activity import JobActivity
    from ...client.record.run_view import needs_report

    folder = job_index.folder
    job_logs = [job_log for job_log in job_logs if needs_report(job_log) and not job_index.running(job_log)]
    cause = "the chain cannot be read" if job_index.chain_problem else "its worker could not be asked"
    reports = {job_log.number: JobActivity(JobState.UNKNOWN, cause) for job_log in job_logs}
    can_ask = job_logs and (not job_index.chain_problem or _is_group(job_index))
    if can_ask and (folder / "key.json").is_file():
        program = program or base58(job_logs[0].jobs[-1].program)
        try:
            account = find_account(
                home=folder.parent, name=folder.name, rpc=job_index.rpc, program=program, faucet=False
            )
            trio.run(_ask_without_chain if job_index.chain_problem else _ask_workers, account, job_logs, reports)
        except (CyxError, trio.TooSlowError) as error:
            click.echo(f"warning: a worker could not be asked: {plain(str(error)) or 'no answer'}", err=True)
    return reports


def _is_group(job_index: JobIndex) -> bool:
    from ...client.network.outage import joined_policy

    return joined_policy(job_index.folder.parent, job_index.rpc).is_group


async def _ask_without_chain(account: Account, job_logs: Sequence[JobLog], reports: dict[int, JobActivity]) -> None:
    from ...client.network.outage import open_without_chain
    from ...client.requester.worker_reports import ask_workers

    async with open_without_chain(account.profile.home) as presence:
        reports.update(await ask_workers(presence, job_logs))


async def _ask_workers(account: Account, job_logs: Sequence[JobLog], reports: dict[int, JobActivity]) -> None:
    from ...client.requester.session import open_session
    from ...client.requester.worker_reports import ask_workers

    with trio.fail_after(WORKER_ASKED_S):
        async with open_session(account) as session:
            reports.update(await ask_workers(session.service.presence, job_logs))
            for job_log in job_logs:
                report = reports[job_log.number]
                if report.state in (JobState.UNKNOWN, JobState.STOPPED):  # It may have ended since the chain was read.
                    await session.service.funds.bookkeeper.try_update(job_log.number)
                    job_log.costs = session.job_index.find(job_log.name).costs
                if job_log.verification.jury and report.progress is not None and report.state not in DELAYS:
                    job_log.wait = await session.service.decisions.wait_of(job_log) or job_log.wait
