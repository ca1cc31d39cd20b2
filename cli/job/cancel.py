"""`cyxnode job cancel`: buy no more. What is done already is claimed and paid."""

from __future__ import annotations

import os
import signal

import click

from ...client.profile import Profile
from ...protocol.errors import LocalError
from ..options.settings import profile_options


@click.command()
@click.argument("job_id")
@profile_options("requester")
def cancel(job_id: str, profile: Profile) -> None:
    """End a job whose `submit` is running. Its worker claims what it has done, and is paid for that."""
    from ...client.programs import ProgramFiles
    from ...client.requester.book import open_book

    with open_book(profile.home, profile.name) as book:
        told = book.find(job_id)
        running = book.running(told)
    process = told.placed.process if told.placed is not None else 0
    if told.ended:
        raise LocalError(f"has ended: {told.phase.value}", field="job_id", fix="nothing: it costs nothing more")
    if not running:
        fix = f"cyxnode job result {told.name} follows it to its end; Ctrl-C there cancels it"
        raise LocalError("no `submit` of this job is running", field="job_id", fix=fix)
    if process and told.placed is not None and told.placed.kind == "converse":
        os.kill(process, signal.SIGINT)  # a conversation ends with the program that leads it
    else:
        ProgramFiles(book.folder).request_cancel(told.number)
    click.echo(f"{told.name} is being cancelled: see cyxnode job explain {told.name}")
