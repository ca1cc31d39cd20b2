"""`cyxnode job cancel`: stops a job. The work done so far is still claimed and paid."""

from __future__ import annotations

import os
import signal
import sys
from typing import TYPE_CHECKING

import click
import trio

from ...client.profile import Profile
from ...client.seeds import SeedSources
from ...common.text import plain
from ...protocol.errors import ChainUnreachable, LocalError, RpcRefused
from ...protocol.job_kinds import traits
from ..options.display import current_display
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import profile_options
from .accounts import account_for, show_session

if TYPE_CHECKING:
    from ...client.requester.result import Result
    from ...client.requester.session import JobSession


@click.command()
@click.argument("job_id")
@profile_options("requester")
@seed_options(IN_HOME)
def cancel(job_id: str, profile: Profile, bootstrap: SeedSources) -> None:
    """Cancel JOB_ID. The work done so far is kept and paid. For a detached job, the command saves the
    partial result, or says what that waits for."""
    from ...client.programs import ProgramFiles
    from ...client.requester.job_index import open_job_index

    with open_job_index(profile.home, profile.name) as job_index:
        job_log = job_index.find(job_id)
        running = job_index.running(job_log)
    pid = job_log.placed.process if job_log.placed is not None else 0
    if job_log.ended:
        raise LocalError(
            f"has ended: {job_log.outcome}", field="job_id", fix="no action is needed: it costs nothing more"
        )
    is_conversation = traits(job_log.kind).is_interactive
    if not running and (is_conversation or job_log.job is None):
        raise LocalError(
            "no `submit` of this job is running", field="job_id", fix="no action is needed: it costs nothing more"
        )
    if not running:
        from ...client.network.outage import joined_policy
        from ...client.requester.without_chain import cancel_job
        from ...scheduler.buyer.log.blocker import JobPaused

        async def cancel_and_wait(session: JobSession) -> Result:
            await session.cancel(job_log.name)
            return await session.result(job_log.name)

        try:
            result = show_session(account_for(profile, bootstrap, job_log), cancel_and_wait, job_log)
        except JobPaused as pause:
            return click.echo(plain(f"{job_log.name} {pause.message}; {pause.fix}"))
        except ChainUnreachable as error:
            policy = joined_policy(profile.home, profile.rpc)
            if isinstance(error, RpcRefused) or not policy.is_group or job_log.job is None:
                raise
            trio.run(cancel_job, job_index.folder, job_log.job)
            advice = f"`cyxnode job result {job_log.name}` fetches any computed work when it is back"
            return click.echo(f"{job_log.name} is cancelled; {plain(policy.chain_outage)}, and {advice}")
        if traits(job_log.kind).counts_seconds:
            from ..submit.script_view import script_lines

            return click.echo("\n".join(script_lines(result, current_display())))
        files = "".join(f"\n{label:13} {path}" for label, path in result.files.items())
        cost = f"; it cost {result.money}" if current_display().shows_prices else ""
        click.echo(f"{result.job} is {result.view.label}{cost}{files}")
        if result.errors:
            raise result.errors[0]
        return
    if is_conversation:
        if not pid:
            fix = "no action is needed: only responses are paid, and an idle conversation is closed"
            raise LocalError("is a conversation of a gateway or studio", field="job_id", fix=fix)
        if sys.platform == "win32":  # On Windows, any signal kills the process without cleanup.
            fix = "end it in the program that opened it"
            raise LocalError(f"is a conversation of process {pid}", field="job_id", fix=fix)
        os.kill(pid, signal.SIGINT)  # A conversation ends with the process that opened it.
    else:
        ProgramFiles(job_index.folder).request_cancel(job_log.number)
    click.echo(f"{job_log.name} is being cancelled: see cyxnode job explain {job_log.name}")
