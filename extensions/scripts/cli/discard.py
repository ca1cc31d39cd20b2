"""`cyxnode job discard`: gives up the files of a script that are still on its worker."""

from __future__ import annotations

import click
import trio

from ....cli.job.accounts import account_for
from ....cli.options.seeding import IN_HOME, seed_options
from ....cli.options.settings import profile_options
from ....client.profile import Profile
from ....client.seeds import SeedSources
from ....protocol.errors import LocalError
from .files import open_wire


@click.command()
@click.argument("job_id")
@profile_options("requester")
@seed_options(IN_HOME)
def discard(job_id: str, profile: Profile, bootstrap: SeedSources) -> None:
    """Let the worker of the ended script job JOB_ID delete the files that you have not downloaded, such as its
    checkpoints. Nothing is deleted on this machine."""
    from ....client.requester.job_index import open_job_index
    from ..buyer.output import check_serves_files, release_files

    with open_job_index(profile.home, profile.name) as job_index:
        script = job_index.script(job_index.find(job_id))
    if (contract := script.contract) is None:
        raise LocalError("has never run, so no node has its files", field="job_id", fix="see cyxnode job list")

    async def release() -> None:
        async with open_wire(account_for(profile, bootstrap, script.job_log)) as wire:
            await check_serves_files(wire, *contract)
            await release_files(wire, *contract)

    trio.run(release)
    click.echo(f"the worker may now delete the files of {script.job_log.name}")
