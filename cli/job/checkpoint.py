"""`cyxnode job checkpoint`: saves the result of a job's last paid instalment, while the job continues."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...client.profile import Profile
from ...client.seeds import SeedSources
from ...common.extensions import part_for_kind
from ...common.text import plain
from ...protocol.errors import ChainUnreachable, LocalError, file_errors
from ...protocol.job_kinds import traits, unit_word
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import profile_options
from ..submit.placing import WITHOUT_RESULT
from .accounts import account_for
from .extension import KindCommands

if TYPE_CHECKING:
    from ...client.requester.checkpoint import Checkpoint
    from ...protocol.units import Buffer, JobId


DETAILS = """
An unverified checkpoint stays so, since the worker could have other weights approved. The command replaces the
checkpoint that it last saved at --output, and renames any other file to NAME.previous.
"""


@click.command(epilog=DETAILS)
@click.argument("job_id")
@click.option(
    "--output",
    type=click.Path(path_type=Path),
    required=True,
    help="Safetensors file to write or replace; for a fine-tuning, the folder for its PEFT adapter; for a script, a "
    "new folder or one that this command has filled.",
)
@profile_options("requester")
@seed_options(IN_HOME)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def checkpoint(job_id: str, output: Path, profile: Profile, bootstrap: SeedSources, as_json: bool) -> int:
    """Save the weights (or predictions) of the last paid instalment of the running job JOB_ID. The job continues.
    While a group's chain is off, or after its restore, you get the newest computed ones, unverified. For a script,
    save the files that it has written so far."""
    from ...client.network.outage import chain_fallback
    from ...client.requester.adapter import plan_of_job
    from ...client.requester.attaching import stored_preprocessing, with_preprocessing
    from ...client.requester.checkpoint import last_checkpoint
    from ...client.requester.job_index import open_job_index
    from ...client.requester.results import ensure_writable
    from ...client.requester.session import open_session
    from ...client.requester.without_chain import fetch_checkpoint
    from ...protocol.envelope.cid import cid_of
    from ...scheduler.buyer.log.phases import JobPhase

    with open_job_index(profile.home, profile.name) as job_index:
        job_log = job_index.find(job_id)
    if (kind_commands := part_for_kind(KindCommands, job_log.kind)) is not None:
        return kind_commands.checkpoint(profile, bootstrap, job_index, job_log, output, as_json=as_json)
    has_ended = LocalError(
        f"has ended: {job_log.phase.value}", field="job_id", fix=f"cyxnode job result {job_log.name}"
    )
    # A failed job's worker may still have its weights, and can be asked for them without the chain.
    if job_log.ended and not (job_log.phase is JobPhase.FAILED and chain_fallback(profile.home, profile.rpc)):
        raise has_ended
    if not traits(job_log.kind).has_instalments:
        fix = f"only training and prediction jobs have them; use cyxnode job result {job_log.name}"
        raise LocalError("has no checkpoints", field="job_id", fix=fix)
    adapter = plan_of_job(job_log, job_index.folder)
    units = unit_word(job_log.kind)
    if output.is_dir() and not adapter:
        raise LocalError(f"{output} is a folder", field="output", fix="name a file, such as weights.safetensors")
    ensure_writable(output if adapter else output.parent)

    async def fetch(job: JobId) -> Checkpoint | None:
        try:
            async with open_session(account_for(profile, bootstrap, job_log)) as session:
                return await last_checkpoint(session.service, job_log)
        except ChainUnreachable as error:
            if (fallback := chain_fallback(profile.home, profile.rpc, error)) is None:
                raise
        click.echo(f"{plain(fallback.outage)}, so the worker is asked for what it has computed", err=True)
        return await fetch_checkpoint(job_index.folder, job)

    latest = None if job_log.job is None else trio.run(fetch, job_log.job)
    if latest is None and job_log.ended:
        raise has_ended
    if latest is None:
        click.echo(f"no instalment is paid yet: see cyxnode job explain {job_log.name}", err=True)
        return WITHOUT_RESULT
    weights = with_preprocessing(latest.result, stored_preprocessing(job_log, job_index.folder))
    _save(weights, output, adapter, job_index.folder)
    fields = {"job_id": job_log.name, "output": str(output), "units": latest.units, "units_total": latest.units_total}
    text = f"saved {output}: after {latest.units} of {latest.units_total} {units}"
    if not latest.is_paid:
        fields["unverified"] = True
        text += "; unverified"
    else:
        fields["checkpoint_uri"] = f"ipfs://{cid_of(latest.result)}"
        text += f"; {fields['checkpoint_uri']}"
    click.echo(json.dumps(fields) if as_json else text)
    return 0


def _save(result: Buffer, output: Path, adapter: str, identity: Path) -> None:
    import msgspec

    from ...client.requester.adapter import WEIGHTS, AdapterPlan, peft_weights, write_adapter_config
    from ...client.requester.delivery import deliver_newer

    fix = "free some disk space, or choose another path"
    with file_errors(output, field="output", fix=fix):
        if adapter:
            config = msgspec.json.decode(adapter, type=AdapterPlan).config
            write_adapter_config(config, output)
            deliver_newer(output / WEIGHTS, peft_weights(result, config), identity)
        else:
            deliver_newer(output, result, identity)
