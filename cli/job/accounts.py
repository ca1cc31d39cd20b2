"""How the `job` commands reach a job: by its journal, updated from the chain, or on the network."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...client.account import Account
from ...client.profile import DEFAULT_RPC, Profile
from ...client.seeds import SeedSources
from ...common.options import option
from ...common.text import plain
from ...protocol.units import base58
from ..options.paying import send_policy
from ..options.settings import Command, program_option

if TYPE_CHECKING:
    from ...client.requester.job_index import JobIndex
    from ...client.requester.result import Result
    from ...client.requester.session import JobSession
    from ...scheduler.buyer.log.job_log import JobLog


def endpoint_options(command: Command) -> Command:
    """--rpc and --program, for a command that needs no chain as a rule"""
    text = "Solana RPC URL for reading open contracts (default: the one that this identity last used for a job)."
    return option("--rpc", "--url", default=None, env=True, shared=True, help=text)(program_option(command))


def given_rpc(rpc: str) -> str | None:
    """The value of an ordinary --rpc, unless it is only the default."""
    source = click.get_current_context().get_parameter_source("rpc")
    return None if source is click.core.ParameterSource.DEFAULT else rpc


@contextmanager
def updated_job_index(
    home: Path,
    name: str,
    rpc: str | None,
    program: str | None,
    select: Callable[[JobIndex], list[JobLog]],
    *,
    asks_itself: bool = False,
) -> Iterator[tuple[JobIndex, list[JobLog]]]:
    """The book and the jobs that `select` takes from it, with their accounts as the chain has them. If the chain cannot
    be asked, standard error says so. A job that another program follows is kept up to date by that program.
    `asks_itself`: the command asks the chain about a job that has not ended, and reports if that fails."""
    from ...client.network.membership import current_rpc
    from ...client.requester.job_index import open_job_index
    from ...scheduler.buyer.log.costs import last_endpoint

    with open_job_index(home, name) as book:
        jobs = select(book)
        behind = [told for told in jobs if not told.account.is_final and (told.ended or not book.running(told))]
        if not behind or book.journal is None:
            yield book, jobs
            return
        rpc = rpc or current_rpc(book.folder.parent, last_endpoint(book.journal))
    if archived := [told for told in behind if told.archived is not None]:
        from ...client.legacy.unfinished_jobs import conclude_jobs

        if fault := trio.run(conclude_jobs, book.folder, rpc or DEFAULT_RPC, archived):
            click.echo(f"jobs of release 0.1.0 are shown as it left them: {plain(fault)}", err=True)
        behind = [told for told in behind if told.archived is None]
    fault = "give --rpc"
    if rpc and behind:
        from ...client.requester.accounts import update_jobs

        fault = trio.run(update_jobs, book.folder, rpc, program, behind)
    if fault and any(told.account.started and (told.ended or not asks_itself) for told in behind):
        click.echo(f"open contracts are shown as they were last read from the chain: {plain(fault)}", err=True)
    with open_job_index(home, name) as book:
        yield book, select(book)


def account_for(profile: Profile, bootstrap: SeedSources, told: JobLog) -> Account:
    """On the network on which a job was announced."""
    program = profile.program or base58(told.jobs[-1].program)
    return Account(replace(profile, program=program), bootstrap, policy=send_policy())


def show_session(account: Account, work: Callable[[JobSession], Awaitable[Result]]) -> Result:
    """Show the events of `work` on the terminal. Ctrl-C leaves its job running."""
    from ...client.requester.session import open_session
    from ..submit.render import JobView

    async def shown() -> Result:
        async with (view := JobView()).shown(), open_session(account, view.observe) as session:
            return await work(session)

    return trio.run(shown)
