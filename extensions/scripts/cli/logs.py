"""`cyxnode job logs`: prints the output of a script job."""

from __future__ import annotations

import sys
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING

import click
import trio

from ....cli.job.accounts import account_for
from ....cli.job.wire import open_wire
from ....cli.options.seeding import IN_HOME, seed_options
from ....cli.options.settings import profile_options
from ....client.limits import ID_SHOWN
from ....client.profile import Profile
from ....client.seeds import SeedSources
from ....common.screen import print_notes
from ....common.text import plain
from ....protocol.errors import LocalError
from ....scheduler.buyer.log.phases import Outcome

if TYPE_CHECKING:
    from ....client.requester.job_index import JobIndex
    from ....client.requester.script_results import StoredScript


@click.command()
@click.argument("job_id")
@click.option(
    "--follow", "-f", is_flag=True, help="Keep printing new output until the script ends, and exit with its code."
)
@click.option(
    "--tail",
    "-n",
    type=click.IntRange(0),
    metavar="N",
    help="Begin with the last N lines, as a terminal would show them: a progress bar is one line.",
)
@click.option("--timestamps", "-t", is_flag=True, help="Begin each line with the UTC time at which it was written.")
@profile_options("requester")
@seed_options(IN_HOME)
def logs(
    job_id: str, follow: bool, tail: int | None, timestamps: bool, profile: Profile, bootstrap: SeedSources
) -> int:
    """Print the output of the script job JOB_ID. A name that several scripts share means the newest. This also works
    while a group's chain is off. Ctrl-C leaves the job running."""
    from ....client.requester.job_index import open_job_index
    from ..buyer.logs import LogReader, needs_worker
    from .view import OutputStream, failure_code

    with open_job_index(profile.home, profile.name) as job_index:
        name = _newest_of_name(job_index, job_id)
    reader = LogReader(name, follows=follow, tail=tail, timestamps=timestamps, note=lambda text: print_notes([text]))
    output = OutputStream(sys.stdout, reader.filter)

    def find(name: str) -> StoredScript:
        with open_job_index(profile.home, profile.name) as job_index:
            script = job_index.script(job_log := job_index.find(name))
            if script.contract is None and not (job_log.ended or job_index.running(job_log)):
                fix = f"cyxnode job result {job_log.name} resumes it"
                raise LocalError("has no worker on record, and its `submit` has exited", field="job_id", fix=fix)
        return script

    async def print_log() -> bool:
        has_output = False
        wire = None
        async with AsyncExitStack() as stack:
            while not (reader.is_finished or output.is_closed):
                if wire is None and needs_worker(script := find(reader.name)):
                    wire = await stack.enter_async_context(open_wire(account_for(profile, bootstrap, script.job_log)))
                had_problem = bool(reader.problem)
                was_short = reader.is_tail_short
                text = await reader.read(wire, find)
                if reader.is_tail_short and not was_short:
                    print_notes([f"earlier lines lie too far back for --tail: see cyxnode job logs {reader.name}"])
                if text:
                    has_output = True
                    await output.write(text)
                elif reader.problem and not had_problem and wire is not None:
                    output.interrupt()
                    print_notes([plain(f"waiting for the worker: {reader.problem}")])
        return has_output

    try:
        has_output = trio.run(print_log)
    finally:
        output.interrupt()
    if not has_output and tail != 0:
        print_notes([f"there is no output so far: see cyxnode job status {reader.name}"])
    if not follow or output.is_closed:
        return 0
    job_log = find(reader.name).job_log
    if failure := reader.failure or (
        job_log.shortcoming if job_log.ended and job_log.outcome is not Outcome.COMPLETED else ""
    ):
        outcome = job_log.outcome or (Outcome.CANCELLED if job_log.is_cancelling else Outcome.FAILED)
        click.echo(plain(f"{outcome}: {failure}"), err=True)
        return failure_code(outcome, reader.exit_code)
    return 0


def _newest_of_name(job_index: JobIndex, text: str) -> str:
    """Return the id of the newest script if several jobs have the name `text`, and say so. Otherwise return `text`."""
    from ....client.requester.script_results import is_script

    job_logs = job_index.named(text)
    newest = next((job_log for job_log in job_logs if is_script(job_log.kind)), None)
    if newest is None or len(job_logs) == 1:
        return text
    choice = f"this is the newest script, {newest.name[:ID_SHOWN]}; cyxnode job list has the ids of the others"
    print_notes([plain(f"{len(job_logs)} jobs are named {text}, and {choice}")])
    return newest.name
