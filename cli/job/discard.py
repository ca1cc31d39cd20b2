"""`cyxnode job discard`: gives up what an ended job still has on its worker."""

from __future__ import annotations

from contextlib import closing

import click
import trio

from ...client.profile import Profile
from ...client.seeds import SeedSources
from ...protocol.errors import LocalError
from ...protocol.units import NodeId
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import profile_options
from .accounts import account_for
from .wire import open_wire


@click.command()
@click.argument("job_id")
@profile_options("requester")
@seed_options(IN_HOME)
def discard(job_id: str, profile: Profile, bootstrap: SeedSources) -> None:
    """Let the worker of the ended job JOB_ID delete what you have not downloaded, such as its result or a script's
    checkpoints. Nothing is deleted on this machine."""
    from ...client.requester.job_index import JobIndex, open_job_index
    from ...client.requester.removal import end_discarded_job
    from ...ledger.identity_journal import open_buyer_journal
    from ...scheduler.buyer.log.job_log import set_unsaved
    from ...scheduler.buyer.result_release import release_result

    with open_job_index(profile.home, profile.name) as job_index:
        job_log = job_index.find(job_id)
    if (job := job_log.job) is None or job_log.bound is None:
        raise LocalError("has never run, so no node has its files", field="job_id", fix="see cyxnode job list")
    worker = NodeId(job_log.bound.worker)
    if job_log.ended:  # Its accounts may now be released, which also tells workers that are off.
        with closing(open_buyer_journal(job_index.folder / "journal")) as journal:
            set_unsaved(journal, job_log.number, is_unsaved=False)

    async def release() -> None:
        async with open_wire(account_for(profile, bootstrap, job_log)) as wire:
            await release_result(wire, worker, job)

    trio.run(release)
    if not job_log.ended:
        with closing(open_buyer_journal(job_index.folder / "journal")) as journal:
            end_discarded_job(JobIndex(job_index.folder, journal), job_log.name)
    click.echo(f"the worker may now delete the files of {job_log.name}")
