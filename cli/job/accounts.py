"""Gives the `job` commands access to a job: its journal entry, updated from the chain, or a network session."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

import click
import trio

from ...client.account import Account
from ...client.profile import DEFAULT_RPC, Profile
from ...client.seeds import SeedSources
from ...common.options import Heading, option
from ...common.text import plain
from ...protocol.job_kinds import traits, unit_word
from ...protocol.units import base58
from ..options.paying import send_policy
from ..options.settings import Command, program_option

if TYPE_CHECKING:
    from ...client.requester.job_index import JobIndex
    from ...client.requester.session import JobSession
    from ...scheduler.buyer.log.job_log import JobLog

T = TypeVar("T")


def endpoint_options(command: Command) -> Command:
    """Add --rpc and --program to a command that needs the chain only for open contracts."""
    text = "Solana RPC URL for reading open contracts (default: the one that this identity last used for a job)."
    return option("--rpc", "--url", default=None, env=True, shared=True, help=text, group=Heading.CONNECTION)(
        program_option(command)
    )


def given_rpc(rpc: str) -> str | None:
    """Return the value of --rpc if the user has set it, and None if it is the default."""
    source = click.get_current_context().get_parameter_source("rpc")
    return None if source is click.core.ParameterSource.DEFAULT else rpc


def updated_job_index(
    home: Path,
    name: str,
    rpc: str | None,
    program: str | None,
    select: Callable[[JobIndex], list[JobLog]],
    *,
    caller_reads_chain: bool = False,
) -> tuple[JobIndex, list[JobLog]]:
    """Return the closed job index and the jobs that `select` picks, with their costs updated from the chain.

    Cancellations that have not reached their workers are delivered first.
    A job that another process is following is left to that process. If the chain is unreachable, a warning is printed.
    A caller that queries the chain about unfinished jobs, and reports failures itself, sets `caller_reads_chain` to
    omit the warning for those jobs.
    """
    from ...client.network.membership import current_rpc
    from ...client.requester.job_index import open_job_index
    from ...scheduler.buyer.log.costs import last_endpoint
    from ...scheduler.buyer.log.stops import undelivered_stops

    with open_job_index(home, name) as job_index:
        jobs = select(job_index)
        stale_jobs = [
            job_log
            for job_log in jobs
            if not job_log.account.is_final and (job_log.ended or not job_index.running(job_log))
        ]
        has_stops = job_index.journal is not None and any(undelivered_stops(job_index.journal))
        if job_index.journal is not None and (stale_jobs or has_stops or not all(job_log.ended for job_log in jobs)):
            rpc = rpc or current_rpc(job_index.folder.parent, last_endpoint(job_index.journal))
    if has_stops and rpc:
        from ...client.requester.cancelling import deliver_left_cancellations

        trio.run(deliver_left_cancellations, job_index.folder, rpc)
    if not stale_jobs:
        return replace(job_index, rpc=rpc or ""), jobs
    if archived := [job_log for job_log in stale_jobs if job_log.archived is not None]:
        from ...client.legacy.unfinished_jobs import conclude_jobs

        if problem := trio.run(conclude_jobs, job_index.folder, rpc or DEFAULT_RPC, archived):
            click.echo(f"jobs of release 0.1.0 are shown as it left them: {plain(problem)}", err=True)
        stale_jobs = [job_log for job_log in stale_jobs if job_log.archived is None]
    problem = "give --rpc"
    if rpc and stale_jobs:
        from ...client.requester.accounts import update_jobs

        problem = trio.run(update_jobs, job_index.folder, rpc, program, stale_jobs)
    if problem and any(job_log.account.started and (job_log.ended or not caller_reads_chain) for job_log in stale_jobs):
        click.echo(f"open contracts are shown as they were last read from the chain: {plain(problem)}", err=True)
    with open_job_index(home, name) as job_index:
        return replace(job_index, rpc=rpc or "", chain_problem=problem if stale_jobs else ""), select(job_index)


def account_for(profile: Profile, bootstrap: SeedSources, job_log: JobLog) -> Account:
    """Return the profile's account. The Solana program defaults to the one that the job was announced for."""
    program = profile.program or base58(job_log.jobs[-1].program)
    return Account(replace(profile, program=program), bootstrap, policy=send_policy())


def wait_for_chain(
    account: Account, advice: str = "`cyxnode job checkpoint` saves the unverified weights meanwhile"
) -> None:
    """Wait while the PC that runs a group's chain is off, and say whose it is."""
    from ...client.network.outage import chain_fallback
    from ...client.requester.network_wait import wait_for_network
    from ...client.world import SystemClock
    from ...scheduler.buyer.terms import JobTerms

    if (fallback := chain_fallback(account.profile.home, account.profile.rpc)) is not None:
        line = f"waiting: {plain(fallback.outage)}; {advice}"
        trio.run(wait_for_network, account, JobTerms(), SystemClock(), lambda _: click.echo(line, err=True))


def show_session(account: Account, work: Callable[[JobSession], Awaitable[T]], job_log: JobLog) -> T:
    """Run `work` in a job session and show its events on the terminal. Ctrl-C leaves the job running."""
    from ...client.limits import ID_SHOWN
    from ...client.requester.session import open_session
    from ...scheduler.wire.supervision import plain_nursery
    from ..submit.render import JobView

    async def run_with_view() -> T:
        view = JobView()
        view.progress.job = job_log.name[:ID_SHOWN]
        view.progress.stopping = job_log.stopping
        if traits(job_log.kind).counts_seconds:
            view.progress.counts_seconds = True
            view.progress.units = unit_word(job_log.kind)
        async with plain_nursery(), view.live_display(), open_session(account, view.observe) as session:
            return await work(session)

    return trio.run(run_with_view)
