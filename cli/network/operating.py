"""`cyxnode network create | run | stop | grant`: the operator's commands."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path

import click
import trio

from ...common.options import option, options_from, unlisted
from ...node.network.grants import GRANT_SOL_CLUSTER, GRANT_SOL_PRIVATE, plan_grant
from ...node.network.state import NetworkFolder
from ...protocol.errors import ChainUnreachable, LocalError, TransactionUnknown
from ...protocol.units import Lamports, MicroCyx, base58, format_cyx, format_sol, parse_id, parse_sol
from ..chain.session import confirm_or_abort, wait_for_finality, yes_option
from ..options.paying import paying_options, send_policy
from ..options.settings import cyx_option, home_option
from .joining import json_option
from .options import NetworkOptions


@click.command()
@unlisted("--new-invite", "--tls")
@paying_options
@options_from(NetworkOptions, "options")
def create(options: NetworkOptions) -> None:
    """Create a network, write its invite file, and run it until interrupted.

    By default it runs on a private chain on this machine. With --rpc it is deployed on a Solana cluster. Running the
    command again restarts the same network, or resumes an interrupted deployment; options are remembered.
    Only holders of the invite can join, unless the network is created with --open.
    """
    from .hosting import start_network

    start_network(options)


@click.command()
@paying_options
@options_from(NetworkOptions, "options")
def run(options: NetworkOptions) -> None:
    """Restart the network that was created in this home. Options that are left out keep their last values."""
    from .hosting import start_network

    NetworkFolder.of(options.home).require()
    start_network(options)


@click.command()
@home_option
def stop(home: Path) -> None:
    """Stop the network, and remove its systemd service if it has one. Its chain and keys are kept."""
    from ...node.network.service import NetworkService
    from ...node.network.stopping import stop_network

    folder = NetworkFolder.of(home)
    folder.require()
    had_service = NetworkService(home).remove()
    if stop_network(folder) or had_service:
        click.echo(f"stopped the network; `cyxnode network run{' --service' * had_service}` starts it again")
    else:
        click.echo("the network is not running")


@click.command()
@click.argument("address")
@home_option
@cyx_option("--cyx", "500", "CYX to mint.")
@option(
    "--sol",
    metavar="SOL",
    parse=partial(parse_sol, field="sol"),
    help=f"SOL for fees. [default: {GRANT_SOL_PRIVATE} on a private chain, {GRANT_SOL_CLUSTER} on a cluster]",
)
@click.option(
    "--payer",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Key file that pays the SOL and the fee. [default: the network's authority]",
)
@paying_options
@yes_option
@json_option
def grant(
    address: str, home: Path, cyx: MicroCyx, sol: Lamports | None, payer: Path | None, yes: bool, as_json: bool
) -> None:
    """Fund the key at ADDRESS from the network's authority. The faucet's limits do not apply."""
    from ...ledger.client.http import open_http_rpc

    receiver = parse_id(address, field="address")
    folder = NetworkFolder.of(home)
    state = folder.require()
    planned_grant = plan_grant(folder, receiver, cyx, sol, payer)
    lamports = planned_grant.lamports
    description = f"{format_cyx(cyx)} CYX and {format_sol(lamports)} SOL to {base58(receiver)}"
    confirm_or_abort(f"Grant {description}?", yes=yes or not state.cluster_rpc)

    async def send() -> str:
        async with open_http_rpc(state.own_rpc, send_policy()) as rpc:
            signature = await planned_grant.send(rpc)
            await wait_for_finality(rpc, signature)
            return signature

    try:
        signature = trio.run(send)
    except ChainUnreachable as error:
        if state.cluster_rpc or isinstance(error, TransactionUnknown):
            raise
        raise LocalError(str(error), field="network", fix="start it with `cyxnode network run`") from None
    fields = {"address": base58(receiver), "micro_cyx": cyx, "lamports": lamports, "signature": signature}
    click.echo(json.dumps(fields) if as_json else f"granted {description}")
