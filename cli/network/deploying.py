"""Deploys a new network on a Solana cluster, after confirming the cost and funding the authority."""

from __future__ import annotations

import os

import click
from solders.keypair import Keypair

from ...client.profile import load_key
from ...ledger.client.rpc import Rpc
from ...ledger.client.sender import LAMPORTS_PER_SIGNATURE
from ...ledger.deployment.founding import PLACE_STAKE, program_elf
from ...ledger.deployment.network import DeploymentPlan, NetworkTerms, deploy_network, remaining_cost
from ...ledger.wallet.faucet import transfer_lamports
from ...protocol.errors import LocalError
from ...protocol.units import NodeId, base58, format_sol, parse_sol
from ..chain.progress import UploadProgress
from ..chain.session import confirm_or_abort, on_terminal, wait_for_finality
from .options import GRANT_RESERVE_LAMPORTS, GRANT_SOL_CLUSTER, NetworkOptions
from .state import NetworkFolder, NetworkState

GRANTS_FUNDED = 10
"""A new network's authority gets the SOL for this many grants, if the payer can afford it."""
_GRANT_LAMPORTS = parse_sol(GRANT_SOL_CLUSTER, field="sol") + GRANT_RESERVE_LAMPORTS


def deployment_plan(folder: NetworkFolder) -> DeploymentPlan:
    """Return the plan that deploys the network in `folder`.

    The mint's key is derived from the keys of the authority and the program, so repeating a deployment never creates a
    second mint.
    """
    authority, program = (Keypair.from_seed(folder.key(role).seed) for role in ("authority", "program"))
    terms = NetworkTerms(mint=None, treasury=folder.key("treasury").node_id, place_stake=PLACE_STAKE)
    return DeploymentPlan(authority, program, program_elf(), terms)


async def deploy_on_cluster(rpc: Rpc, folder: NetworkFolder, state: NetworkState, options: NetworkOptions) -> None:
    """Do the steps that are still missing. Nothing is spent, and `state` is not saved, before the user has agreed."""
    plan = deployment_plan(folder)
    authority = NodeId(bytes(plan.payer.pubkey()))
    cost = await remaining_cost(rpc, plan)
    transfer = 0
    if cost.needed:
        click.echo(
            f"Deploying costs at most {format_sol(cost.needed)} SOL, nearly all of it rent for the program. "
            f"The network's authority {base58(authority)} holds {format_sol(cost.balance)} SOL.",
            err=True,
        )
        transfer = await _payers_share(rpc, options, authority, cost.needed - cost.balance)
        if transfer:
            grants = (cost.balance + transfer - cost.needed) // _GRANT_LAMPORTS
            click.echo(
                f"It gets {format_sol(transfer)} SOL from {options.payer}: enough for that, "
                f"and to fund {grants} members with `cyxnode network grant`.",
                err=True,
            )
        if not options.yes and not on_terminal():
            raise LocalError("there is no terminal to confirm the cost", field="yes", fix="add --yes")
        confirm_or_abort("Deploy?", yes=options.yes)
    folder.save(state)
    if transfer and options.payer:
        await transfer_lamports(rpc, load_key(options.payer), authority, transfer, reference=os.urandom(8).hex())
    await deploy_network(rpc, plan, warn=warn, progress=UploadProgress())
    await wait_for_finality(rpc)


async def _payers_share(rpc: Rpc, options: NetworkOptions, authority: NodeId, shortfall: int) -> int:
    """Return the lamports that --payer should send to the authority.

    `shortfall` is what the authority lacks for the deployment, and is negative if it has a surplus. Raises LocalError
    if both together cannot pay for the deployment.
    """
    target = max(0, shortfall + GRANTS_FUNDED * _GRANT_LAMPORTS)
    if options.payer is None:
        if shortfall <= 0:
            return 0
        fix = (
            f"send that to {base58(authority)}, or {format_sol(target)} SOL to fund {GRANTS_FUNDED} members as well, "
            "and run the same command again, or add --payer KEY_FILE"
        )
        raise LocalError(f"the authority needs {format_sol(shortfall)} SOL more", field="payer", fix=fix)
    payer = load_key(options.payer).node_id
    account = await rpc.get_account(payer)
    reserve = await rpc.rent(0) + LAMPORTS_PER_SIGNATURE + rpc.policy.priority_fee_max_lamports
    available = (account.lamports if account else 0) - reserve
    if shortfall > max(0, available):
        fix = f"send that to {base58(payer)} and run the same command again"
        raise LocalError(f"{options.payer} needs {format_sol(shortfall - available)} SOL more", field="payer", fix=fix)
    return max(0, min(target, available))


def warn(text: str) -> None:
    click.echo(f"warning: {text}", err=True)
