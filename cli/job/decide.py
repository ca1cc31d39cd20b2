"""`cyxnode job accept` and `retry`: the buyer's decisions when jurors are missing or a claim has failed."""

from __future__ import annotations

import json
from dataclasses import asdict
from typing import TYPE_CHECKING

import click

from ...client.profile import Profile
from ...client.seeds import SeedSources
from ...protocol.errors import LocalError
from ...protocol.job_kinds import traits
from ...protocol.units import format_cyx
from ..options.display import current_display
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import profile_options
from .accounts import account_for, show_session
from .result import print_result

if TYPE_CHECKING:
    from ...client.requester.result import Result
    from ...client.requester.session import JobSession
    from ...scheduler.buyer.log.job_log import JobLog


def _find_open_job(profile: Profile, job_id: str) -> JobLog:
    from ...client.requester.job_index import open_job_index

    with open_job_index(profile.home, profile.name) as job_index:
        job_log = job_index.find(job_id)
    if traits(job_log.kind).counts_seconds:
        fix = f"see cyxnode job logs {job_log.name}, or submit it again"
        raise LocalError("is a script job, which has no jury and never moves to another node", field="job_id", fix=fix)
    if job_log.ended or job_log.job is None:
        message = f"has ended: {job_log.phase.value}" if job_log.ended else "has no contract on this network"
        raise LocalError(message, field="job_id", fix=f"see cyxnode job explain {job_log.name}")
    return job_log


@click.command()
@click.argument("job_id")
@profile_options("requester")
@seed_options(IN_HOME)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def accept(job_id: str, profile: Profile, bootstrap: SeedSources, as_json: bool) -> int:
    """Pay for the instalments of JOB_ID that wait for missing jurors or were refused, and take them unverified. If
    they complete the job, wait for its result. Later instalments still need jurors."""
    from ...scheduler.buyer.purchase.unpaid import AcceptedWork

    job_log = _find_open_job(profile, job_id)

    async def accept_and_fetch(session: JobSession) -> tuple[AcceptedWork, Result | None]:
        work = await session.accept(job_log.name)
        instalments = f"{work.instalments} instalment{'s' * (work.instalments > 1)}"
        cost = f" for {format_cyx(work.cost_micro_cyx)} CYX" if current_display().shows_prices else ""
        click.echo(f"accepted      {work.units} units in {instalments}{cost}, not verified", err=as_json)
        return work, None if work.remaining_units else await session.result(job_log.name)

    work, result = show_session(account_for(profile, bootstrap, job_log), accept_and_fetch, job_log)
    if result is not None:
        return print_result(result, as_json=as_json, more_json={"accepted": asdict(work)})
    if as_json:
        click.echo(json.dumps({"job_id": work.job_id, "accepted": asdict(work)}))
    else:
        click.echo(f"remaining     at most {work.remaining_units} units: see cyxnode job result {work.job_id}")
    return 0


@click.command()
@click.argument("job_id")
@profile_options("requester")
@seed_options(IN_HOME)
@click.option("--same-workers", is_flag=True, help="Also accept bids from the providers whose claims failed.")
@click.option("--no-jury", is_flag=True, help="Buy the remaining work unverified.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def retry(
    job_id: str, profile: Profile, bootstrap: SeedSources, same_workers: bool, no_jury: bool, as_json: bool
) -> int:
    """Offer the rest of JOB_ID again after a refused or failed claim, and wait for its result. Each attempt gives a
    dishonest worker another chance to pass the jurors' sample."""
    job_log = _find_open_job(profile, job_id)

    async def retry_and_fetch(session: JobSession) -> Result:
        await session.retry(job_log.name, same_workers=same_workers, no_jury=no_jury)
        return await session.result(job_log.name)

    result = show_session(account_for(profile, bootstrap, job_log), retry_and_fetch, job_log)
    return print_result(result, as_json=as_json)
