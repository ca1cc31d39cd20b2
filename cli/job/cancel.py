"""`cyxnode job cancel`: stops a job. The work done so far is still claimed and paid."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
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
from .several import find_jobs, is_one_job, job_ids_argument, report_each, work_on_each

if TYPE_CHECKING:
    from ...client.requester.result import Result
    from ...client.requester.session import JobSession
    from ...scheduler.buyer.log.job_log import JobLog

_COSTS_NOTHING = "no action is needed: it costs nothing more"


@click.command()
@job_ids_argument
@profile_options("requester")
@seed_options(IN_HOME)
def cancel(job_ids: Sequence[str], profile: Profile, bootstrap: SeedSources) -> int:
    """Cancel each JOB_ID, or all runs of a sweep. The work done so far is kept and paid. For a detached job, the
    command saves the partial result, or says what that waits for."""
    from ...client.requester.cancelling import store_cancellation_of
    from ...client.requester.job_index import open_job_index

    with open_job_index(profile.home, profile.name) as job_index:
        is_single = is_one_job(job_index, job_ids)
        job_logs = find_jobs(job_index, job_ids, job_index.find_to_cancel)
        named = {job_index.find_to_cancel(text).number for text in job_ids if not job_index.sweep(text)}
    followed = {job_log.number for job_log in job_logs if job_index.running(job_log)}
    open_logs = [job_log for job_log in job_logs if not job_log.ended and (job_log.jobs or job_log.number in followed)]
    if not (named or open_logs):
        raise LocalError("has no run that is still open", field="job_id", fix=_COSTS_NOTHING)
    results = dict[str, "Result"]()

    async def cancel_and_wait(session: JobSession, job: str) -> None:
        await session.cancel(job)
        results[job] = await session.result(job)

    def cancel_one(job_log: JobLog) -> None:
        if job_log.name in results:
            return _show_result(results[job_log.name], job_log)
        return _cancel_job(profile, bootstrap, job_index.folder, job_log, running=job_log.number in followed)

    if is_single:
        cancel_one(job_logs[0])
        return 0
    batch = [job_log for job_log in open_logs if not traits(job_log.kind).is_interactive]
    for job_log in batch:  # No job waits for the worker of another.
        with suppress(LocalError):  # `_cancel_job` reports this, and any error of the session.
            store_cancellation_of(job_index.folder, job_log.name)
    work_on_each(profile, bootstrap, [job_log for job_log in batch if job_log.number not in followed], cancel_and_wait)
    numbers = named.union(job_log.number for job_log in open_logs)
    return report_each([job_log for job_log in job_logs if job_log.number in numbers], cancel_one)


def _cancel_job(profile: Profile, bootstrap: SeedSources, identity: Path, job_log: JobLog, *, running: bool) -> None:
    from ...client.requester.cancelling import cancellation_text, store_cancellation_of, undelivered_text

    if job_log.ended:
        raise LocalError(f"has ended: {job_log.outcome}", field="job_id", fix=_COSTS_NOTHING)
    is_conversation = traits(job_log.kind).is_interactive
    if not (running or traits(job_log.kind).has_contracts):
        store_cancellation_of(identity, job_log.name)
        return click.echo(f"{job_log.name} is cancelled")
    if not running and (is_conversation or job_log.job is None):
        raise LocalError("no `submit` of this job is running", field="job_id", fix=_COSTS_NOTHING)
    if is_conversation:
        _interrupt_conversation(job_log)
        return click.echo(f"{job_log.name} is being cancelled: its conversation ends")
    job_log, running = store_cancellation_of(identity, job_log.name)
    if not running and job_log.job is not None:
        return _cancel_detached(account_for(profile, bootstrap, job_log), job_log)
    if job_log.job is not None and not _deliver(account_for(profile, bootstrap, job_log), job_log):
        message, fix = undelivered_text(job_log.name)
        raise TransientError(message, fix=fix)
    return click.echo(f"{job_log.name} is being cancelled: {cancellation_text(identity, job_log.number)}")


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
