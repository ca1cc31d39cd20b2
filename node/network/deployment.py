"""Plans a network's deployment, and how its authority is funded on a Solana cluster."""

from __future__ import annotations

from pathlib import Path

from solders.keypair import Keypair

from ...client.profile import load_key
from ...ledger.client.rpc import Rpc
from ...ledger.client.sender import LAMPORTS_PER_SIGNATURE
from ...ledger.deployment.founding import PLACE_STAKE, program_elf
from ...ledger.deployment.network import DeploymentPlan, NetworkTerms
from ...protocol.errors import LocalError
from ...protocol.units import NodeId, base58, format_sol, parse_sol
from .grants import GRANT_RESERVE_LAMPORTS, GRANT_SOL_CLUSTER
from .state import NetworkFolder

GRANTS_FUNDED = 10
"""A new network's authority gets the SOL for this many grants, if the payer can afford it."""
GRANT_LAMPORTS = parse_sol(GRANT_SOL_CLUSTER, field="sol") + GRANT_RESERVE_LAMPORTS


def deployment_plan(folder: NetworkFolder) -> DeploymentPlan:
    """Return the plan that deploys the network in `folder`.

    The mint's key is derived from the keys of the authority and the program, so repeating a deployment never creates a
    second mint.
    """
    authority, program = (Keypair.from_seed(folder.key(role).seed) for role in ("authority", "program"))
    terms = NetworkTerms(mint=None, treasury=folder.key("treasury").node_id, place_stake=PLACE_STAKE)
    return DeploymentPlan(authority, program, program_elf(), terms)


async def payers_share(rpc: Rpc, payer_file: Path | None, authority: NodeId, shortfall: int) -> int:
    """Return the lamports that --payer should send to the authority.

    `shortfall` is what the authority lacks for the deployment, and is negative if it has a surplus. Raises LocalError
    if both together cannot pay for the deployment.
    """
    target = max(0, shortfall + GRANTS_FUNDED * GRANT_LAMPORTS)
    if payer_file is None:
        if shortfall <= 0:
            return 0
        fix = (
            f"send that to {base58(authority)}, or {format_sol(target)} SOL to fund {GRANTS_FUNDED} members as well, "
            "and run the same command again, or add --payer KEY_FILE"
        )
        raise LocalError(f"the authority needs {format_sol(shortfall)} SOL more", field="payer", fix=fix)
    payer = load_key(payer_file).node_id
    account = await rpc.get_account(payer)
    reserve = await rpc.rent(0) + LAMPORTS_PER_SIGNATURE + rpc.policy.priority_fee_max_lamports
    available = (account.lamports if account else 0) - reserve
    if shortfall > max(0, available):
        fix = f"send that to {base58(payer)} and run the same command again"
        raise LocalError(f"{payer_file} needs {format_sol(shortfall - available)} SOL more", field="payer", fix=fix)
    return max(0, min(target, available))
