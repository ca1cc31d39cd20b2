"""`cyxnode job cancel`: stops a job. The work done so far is still claimed and paid."""

from __future__ import annotations

import os
import signal
import sys
from typing import TYPE_CHECKING

import click
import trio

from ...client.account import Account
from ...client.profile import Profile
from ...client.seeds import SeedSources
from ...common.extensions import part_for_kind
from ...common.text import plain
from ...protocol.errors import ChainUnreachable, CyxError, LocalError, TransientError, with_fix
from ...protocol.job_kinds import traits
from ..options.display import current_display
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import profile_options
from .accounts import account_for, show_session
from .extension import KindCommands

if TYPE_CHECKING:
    from ...client.requester.result import Result
    from ...client.requester.session import JobSession
    from ...scheduler.buyer.log.job_log import JobLog


@click.command()
@click.argument("job_id")
@profile_options("requester")
@seed_options(IN_HOME)
def cancel(job_id: str, profile: Profile, bootstrap: SeedSources) -> None:
    """Cancel JOB_ID. The work done so far is kept and paid. For a detached job, the command saves the
    partial result, or says what that waits for."""
    from ...client.requester.cancelling import cancellation_text, store_cancellation_of, undelivered_text
    from ...client.requester.job_index import open_job_index

    with open_job_index(profile.home, profile.name) as job_index:
        job_log = job_index.find_to_cancel(job_id)
        running = job_index.running(job_log)
    if job_log.ended:
        raise LocalError(
            f"has ended: {job_log.outcome}", field="job_id", fix="no action is needed: it costs nothing more"
        )
    is_conversation = traits(job_log.kind).is_interactive
    if not running and (is_conversation or job_log.job is None):
        raise LocalError(
            "no `submit` of this job is running", field="job_id", fix="no action is needed: it costs nothing more"
        )
    if is_conversation:
        _interrupt_conversation(job_log)
        return click.echo(f"{job_log.name} is being cancelled: its conversation ends")
    job_log, running = store_cancellation_of(job_index.folder, job_log.name)
    if not running and job_log.job is not None:
        return _cancel_detached(account_for(profile, bootstrap, job_log), job_log)
    if job_log.job is not None and not _deliver(account_for(profile, bootstrap, job_log), job_log):
        message, fix = undelivered_text(job_log.name)
        raise TransientError(message, fix=fix)
    return click.echo(f"{job_log.name} is being cancelled: {cancellation_text(job_index.folder, job_log.number)}")


def _interrupt_conversation(job_log: JobLog) -> None:
    """End a conversation, which ends with the process that opened it."""
    pid = job_log.placed.process if job_log.placed is not None else 0
    if not pid:
        fix = "no action is needed: only responses are paid, and an idle conversation is closed"
        raise LocalError("is a conversation of a gateway or studio", field="job_id", fix=fix)
    if sys.platform == "win32":  # On Windows, any signal kills the process without cleanup.
        fix = "end it in the program that opened it"
        raise LocalError(f"is a conversation of process {pid}", field="job_id", fix=fix)
    os.kill(pid, signal.SIGINT)


def _deliver(account: Account, job_log: JobLog) -> bool:
    from ...client.limits import CANCEL_COMMAND_TIMEOUT_S
    from ...client.requester.cancelling import deliver_without_session

    try:
        return trio.run(deliver_without_session, account, job_log, CANCEL_COMMAND_TIMEOUT_S)
    except KeyboardInterrupt:
        _warn_of_undelivered(job_log)
        raise


def _warn_of_undelivered(job_log: JobLog) -> None:
    from ...client.requester.cancelling import undelivered_text

    click.echo(f"warning: {with_fix(*undelivered_text(job_log.name))}", err=True)


def _cancel_detached(account: Account, job_log: JobLog) -> None:
    """Deliver the stored cancellation of a job that nobody follows, and save its partial result."""
    from ...client.network.admission import NotAMember
    from ...client.network.outage import chain_fallback
    from ...client.requester.cancelling import is_cancellation_delivered
    from ...ledger.client.routes import means_removed
    from ...scheduler.buyer.log.blocker import JobPaused

    async def cancel_and_wait(session: JobSession) -> Result:
        await session.cancel(job_log.name)
        return await session.result(job_log.name)

    try:
        result = show_session(account, cancel_and_wait, job_log)
    except JobPaused as pause:
        return click.echo(plain(f"{job_log.name} {pause.message}; {pause.fix}"))
    except KeyboardInterrupt:
        if not is_cancellation_delivered(account.folder, job_log):
            _warn_of_undelivered(job_log)
        raise
    except CyxError as error:  # The chain is off, or a suspended process holds this identity's connection.
        if isinstance(error, NotAMember) or means_removed(error, account.profile.rpc):
            raise
        fallback = chain_fallback(account.profile.home, account.profile.rpc, error)
        if isinstance(error, ChainUnreachable) and fallback is None:
            is_delivered = is_cancellation_delivered(account.folder, job_log)
        else:
            is_delivered = _deliver(account, job_log)
        if is_delivered and fallback is not None:
            advice = f"`cyxnode job result {job_log.name}` fetches any computed work when it is back"
            return click.echo(f"{job_log.name} is cancelled; {plain(fallback.outage)}, and {advice}")
        if is_delivered:
            click.echo(f"{job_log.name} is cancelled, but its result is not saved", err=True)
        else:
            _warn_of_undelivered(job_log)
        raise
    return _show_result(result, job_log)


def _show_result(result: Result, job_log: JobLog) -> None:
    if (kind_commands := part_for_kind(KindCommands, job_log.kind)) is not None:
        return click.echo("\n".join(kind_commands.summary_lines(result)))
    files = "".join(f"\n{label:13} {path}" for label, path in result.files.items())
    cost = f"; it cost {result.money}" if current_display().shows_prices else ""
    click.echo(f"{result.job} is {result.view.label}{cost}{files}")
    if result.errors:
        raise result.errors[0]
    return None
