"""`cyxnode job cancel`: buy no more. What is done already is claimed and paid."""

from __future__ import annotations

import os
import signal
import sys
from typing import TYPE_CHECKING

import click

from ...client.profile import Profile
from ...client.seeds import SeedSources
from ...protocol.errors import LocalError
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
    """Cancel JOB_ID. The worker is paid for the work done so far. For a detached job, the command waits for
    the partial result and saves it."""
    from ...client.programs import ProgramFiles
    from ...client.requester.job_index import open_job_index

    with open_job_index(profile.home, profile.name) as book:
        told = book.find(job_id)
        running = book.running(told)
    process = told.placed.process if told.placed is not None else 0
    if told.archived is not None:
        fix = f"see what it cost: cyxnode job status {told.name}"
        raise LocalError("is a job of release 0.1.0, which no longer runs", field="job_id", fix=fix)
    if told.ended:
        raise LocalError(
            f"has ended: {told.phase.value}", field="job_id", fix="no action is needed: it costs nothing more"
        )
    talks = told.placed is not None and told.placed.kind == "converse"
    if not running and (talks or told.job is None):
        raise LocalError(
            "no `submit` of this job is running", field="job_id", fix="no action is needed: it costs nothing more"
        )
    if not running:

        async def cancelled(session: JobSession) -> Result:
            await session.cancel(told.name)
            return await session.result(told.name)

        ended = show_session(account_for(profile, bootstrap, told), cancelled)
        files = "".join(f"\n{what:13} {path}" for what, path in ended.files.items())
        click.echo(f"{ended.job} is {ended.status}; it cost {ended.money}{files}")
        if ended.errors:
            raise ended.errors[0]
        return
    if process and talks:
        if sys.platform == "win32":  # where any signal kills a process outright
            fix = "end it in the program that leads it"
            raise LocalError(f"is a conversation of process {process}", field="job_id", fix=fix)
        os.kill(process, signal.SIGINT)  # a conversation ends with the program that leads it
    else:
        ProgramFiles(book.folder).request_cancel(told.number)
    click.echo(f"{told.name} is being cancelled: see cyxnode job explain {told.name}")
