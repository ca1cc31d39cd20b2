"""Sets up a new local chain: it creates the CYX mint, deploys the program through the loader, and initialises it.

Each step is skipped if it is already done, so an interrupted setup resumes, and a restart only upgrades the program.
The faucet's key is both mint authority and upgrade authority.
"""

from __future__ import annotations

from ...protocol.contract.accounts import Waits
from ..client.sender import send_and_confirm
from ..local.chain import LocalChain
from ..local.seating import seat_claims
from ..runtime.addresses import LOCAL_MINT, local_keypair
from ..runtime.token import MINT_BYTES, create_mint
from ..server.direct import DirectRpc
from .founding import initialise_local_program


async def ensure_genesis(
    cluster: LocalChain, *, bare: bool = False, waits: Waits | None = None, seats_claims: bool = True
) -> None:
    """Bring a chain to the state in which nodes can stake. May advance the cluster by a few slots.

    A `bare` chain gets only the mint, so that the user can deploy the program as on any other cluster. `waits`
    overrides the default contract deadlines of a new chain. Without `seats_claims`, workers must have their juries
    selected themselves, as on a cluster.
    """
    rpc = DirectRpc(cluster)
    faucet = cluster.faucet
    mint = local_keypair("mint")
    if await rpc.get_account(LOCAL_MINT) is None:
        instructions = create_mint(faucet.pubkey(), mint.pubkey(), faucet.pubkey(), await rpc.rent(MINT_BYTES))
        await send_and_confirm(rpc, instructions, [faucet, mint])
    if not bare:
        if seats_claims:
            seat_claims(cluster, local_keypair("contracts").pubkey())
        await initialise_local_program(cluster, waits)
