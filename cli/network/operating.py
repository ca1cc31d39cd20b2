"""`cyxnode network create | run | stop | grant`: the operator's commands."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...client.profile import load_key
from ...common.options import option, options_from, unlisted
from ...common.systemd import is_service, require_systemd
from ...protocol.errors import ChainUnreachable, LocalError, TransactionUnknown
from ...protocol.units import Lamports, MicroCyx, base58, format_cyx, format_sol, parse_id, parse_sol
from ..chain.session import confirm_or_abort, wait_for_finality, yes_option
from ..options.late_link import wait_for_address, wait_for_chain
from ..options.lingering import check_linger, offer_lingering
from ..options.paying import paying_options, send_policy
from ..options.serving import run_with_graceful_stop
from ..options.settings import cyx_option, home_option
from .joining import json_option
from .options import GRANT_RESERVE_LAMPORTS, GRANT_SOL_CLUSTER, GRANT_SOL_PRIVATE, NetworkOptions, next_state
from .state import NetworkFolder, local_host

if TYPE_CHECKING:
    from .report import StartReport


@click.command()
@unlisted("--new-invite", "--tls")
@paying_options
@options_from(NetworkOptions, "options")
def create(options: NetworkOptions) -> None:
    """Create a network, write its invite file, and run it until interrupted.

    By default it runs on a private chain on this machine. With --rpc it is deployed on a Solana cluster. Running the
    command again restarts the same network, or resumes an interrupted deployment; options are remembered.
    """
    _start(options)


@click.command()
@paying_options
@options_from(NetworkOptions, "options")
def run(options: NetworkOptions) -> None:
    """Restart the network that was created in this home. Options that are left out keep their last values."""
    NetworkFolder.of(options.home).require()
    _start(options)


@click.command()
@home_option
def stop(home: Path) -> None:
    """Stop the network's systemd service and remove it. Its chain and keys are kept."""
    from .service import NetworkService

    NetworkFolder.of(home).require()
    if NetworkService(home).remove():
        click.echo("stopped the network; `cyxnode network run --service` starts it again")
    else:
        click.echo("the network has no service; if it runs in a terminal, press Ctrl-C there")


def _start(options: NetworkOptions) -> None:
    from .hosting import prepare, serve

    folder = NetworkFolder.of(options.home)
    check_linger(options.linger, service=options.service)
    if options.service:
        return _start_service(folder, options)
    with folder.locked():
        state = next_state(options, folder.load())
        if is_service():
            wait_for_address(state.listen)
            state = wait_for_chain(partial(trio.run, prepare, folder, state, options))
        else:
            state = trio.run(prepare, folder, state, options)
        run_with_graceful_stop(partial(serve, folder, state, options), until_stdin_closes=options.until_stdin_closes)


def _start_service(folder: NetworkFolder, options: NetworkOptions) -> None:
    """Install the network as a service, after a trial start here, where prompts and errors reach the user."""
    from .hosting import open_network, prepare
    from .service import NetworkService

    async def start_once() -> StartReport:
        state = await prepare(folder, next_state(options, folder.load()), options)
        async with open_network(folder, state, options) as report:
            return report

    require_systemd("cyxnode network create")
    service = NetworkService(options.home, options.metrics)
    with service.paused(), folder.locked():
        report = trio.run(start_once)
    service.start_network(local_host(report.state.listen), report.state.peer_port)
    report.show(as_json=options.as_json, service=service.unit)
    offer_lingering(options.linger, yes=options.yes, as_json=options.as_json)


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
    from solders.keypair import Keypair
    from solders.pubkey import Pubkey

    from ...ledger.client.http import open_http_rpc
    from ...ledger.client.ledger import LedgerClient
    from ...ledger.client.sender import send_and_confirm
    from ...ledger.deployment.grant import grant_instructions

    receiver = parse_id(address, field="address")
    folder = NetworkFolder.of(home)
    state = folder.require()
    key = folder.key("authority")
    payer_key = key if payer is None else load_key(payer)
    lamports = (
        parse_sol(GRANT_SOL_CLUSTER if state.cluster_rpc else GRANT_SOL_PRIVATE, field="sol") if sol is None else sol
    )
    if not cyx and not lamports:
        raise LocalError("there is nothing to grant", field="cyx", fix="give --cyx or --sol an amount above 0")
    description = f"{format_cyx(cyx)} CYX and {format_sol(lamports)} SOL to {base58(receiver)}"
    confirm_or_abort(f"Grant {description}?", yes=yes or not state.cluster_rpc)

    async def send() -> str:
        async with open_http_rpc(state.own_rpc, send_policy()) as rpc:
            ledger = LedgerClient(rpc, key, folder.key("program").node_id)
            mint = Pubkey.from_bytes((await ledger.config()).mint)
            balance = (await ledger.wallet(payer_key.node_id)).lamports
            if lamports > balance - GRANT_RESERVE_LAMPORTS:
                fix = f"send SOL to {base58(payer_key.node_id)}, give --payer a funded key file, or grant less"
                raise LocalError(
                    f"{payer or 'the authority'} holds only {format_sol(balance)} SOL", field="sol", fix=fix
                )
            signers = [
                Keypair.from_seed(seed) for seed in dict.fromkeys([payer_key.seed, *([key.seed] if cyx else [])])
            ]
            instructions = grant_instructions(
                Pubkey(key.node_id), mint, Pubkey(receiver), micro_cyx=cyx, lamports=lamports, payer=signers[0].pubkey()
            )
            signature = await send_and_confirm(rpc, instructions, signers)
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
