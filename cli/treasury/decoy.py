"""`cyxnode treasury decoy`: an audit that orders invalid work, to see which jurors approve without verifying."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...client.profile import identity
from ...common.options import Heading, option
from ...common.text import plain
from ...protocol.order import encode_order
from ...protocol.units import base58
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import bundled, faucet_option, profile_options
from ..submit.options import BuyerOptions

if TYPE_CHECKING:
    from ...scheduler.buyer.auction.effects import Unsold
    from ...scheduler.buyer.service import DecoyReport

NOT_TAKEN = 7


@click.group()
def treasury() -> None:
    """Audit jurors with decoy jobs. For the operator of a network."""


@treasury.command()
@click.argument("job", type=click.Path(path_type=Path, dir_okay=False))
@click.option("--worker", required=True, help="Name of your own node in --home. It must run with --decoys.")
@profile_options("decoy")
@seed_options(IN_HOME)
@option(
    "--budget",
    default=None,
    help="Maximum price of the decoy job in CYX, excluding the jurors' fees. Overrides the job file.",
    group=Heading.PRICE,
)
@faucet_option
@bundled("options", BuyerOptions)
def decoy(job: Path, worker: str, options: BuyerOptions) -> int:
    """Submit JOB as a decoy (forced error): your own node returns an invalid result, and the jurors who approve it are
    listed. They lose nothing; your node loses the claim's deposit to the treasury.

    A known buyer gives the decoy away, so use a new --name each time, with funds that cannot be traced to you.
    """
    from ...node.decoys import marked_as_decoy
    from ...prepare.request import prepare_request
    from ...scheduler.buyer.auction.effects import Unsold

    request = prepare_request(job, budget=options.budget)
    node, folder = identity(options.profile.home, worker, None)
    open_buyer, _ = options.join()

    async def submit_decoy() -> DecoyReport | Unsold:
        with marked_as_decoy(folder, encode_order(request.order)):
            async with open_buyer(lambda event: None) as service:
                return await service.set_decoy(request, node.node_id)

    outcome = trio.run(submit_decoy)
    if isinstance(outcome, Unsold):
        click.echo(f"your node did not take the job: {plain(outcome.why)}")
        return NOT_TAKEN
    click.echo("\n".join(report_lines(outcome)))
    return 0


def report_lines(report: DecoyReport) -> list[str]:
    """Return a summary of the audit, followed by each juror's verdict."""
    answered = len(report.opinions)
    approved = len(report.approved)
    if not answered:
        return ["no juror answered, so the audit shows nothing: see your node's log"]
    verdicts = {"valid": "approved without verifying", "invalid": "found it invalid"}
    lines = [f"{base58(juror)}  {verdicts.get(status, status)}" for juror, status in sorted(report.opinions.items())]
    return [f"{approved or 'none'} of the {answered} jurors who answered approved the invalid result", *lines]
