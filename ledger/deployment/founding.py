"""Initialises the program's Config.

The upgrade authority does this once, and Config never changes afterwards. On the local chain, the faucet's key deploys
and initialises the program.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import structlog
from solders.keypair import Keypair
from solders.pubkey import Pubkey

from ...protocol.contract.accounts import Config, Waits
from ...protocol.errors import LocalError, file_errors
from ...protocol.limits.shared import MICRO
from ...protocol.units import MicroCyx, NodeId, base58
from ..client.rpc import Rpc, TransactionFault
from ..client.sender import LAMPORTS_PER_SIGNATURE, send_and_confirm
from ..client.transaction import instruction_error
from ..contracts.errors import CAUSES_AND_FIXES
from ..contracts.instructions import initialise
from ..contracts.layout import CONFIG_BYTES, LOCAL_PROGRAM_ID, PROGRAM_PATH, PURSE_BYTES, config_address, decode_config
from ..local.chain import LocalChain
from ..runtime.addresses import LOADER_PROGRAM, LOCAL_MINT, TOKEN_PROGRAM, local_keypair
from ..runtime.token import CYX_DECIMALS, TOKEN_ACCOUNT_BYTES, read_mint
from ..server.direct import DirectRpc
from .conversion import convert_contracts
from .deploy import buffer_key, deploy_program, program_data, upgrade_program
from .loader import buffer_data
from .waits import waits_at

PLACE_STAKE: Final = MicroCyx(100 * MICRO)
_DIVISOR_AT = 3  # offset of the deposit divisor in Config
_BUFFER_ROLE = "contracts buffer"
_log = structlog.get_logger()


async def initialise_program(rpc: Rpc, authority: Keypair, program: Pubkey, config: Config) -> bool:
    """Create Config, the vault and the treasury's escrow account, and return whether they are new.

    Raises LocalError if they already exist with different terms, and otherwise the errors of `send_and_confirm`.
    """
    existing = await read_config(rpc, program)
    if existing is not None:
        require_same_terms(program, existing, config)
        return False
    try:
        await send_and_confirm(rpc, [initialise(program, authority.pubkey(), config)], [authority])
    except TransactionFault as fault:
        _, code = instruction_error(fault.error) or (0, None)
        cause, fix = CAUSES_AND_FIXES.get(code or 0, ("", ""))
        raise TransactionFault(fault.error, message=cause, fix=fix, logs=fault.logs) from fault
    return True


def require_same_terms(program: Pubkey, existing: Config, requested: Config) -> None:
    """Raise LocalError unless the program's existing Config equals the requested one."""
    if existing != requested:
        text = f"{program} was initialised with different terms, which cannot be changed"
        raise LocalError(text, field="terms", fix="deploy under a new program key, or keep the old terms")


async def read_config(rpc: Rpc, program: Pubkey) -> Config | None:
    """Return the program's Config, or None if it is not initialised."""
    account = await rpc.get_account(bytes(config_address(program)))
    return decode_config(account.data) if account is not None and account.owner == bytes(program) else None


async def require_mint(rpc: Rpc, mint: bytes) -> None:
    """Raise LocalError unless `mint` is a token of the classic program with six decimals."""
    account = await rpc.get_account(mint)
    mint_info = read_mint(account.data) if account and account.owner == bytes(TOKEN_PROGRAM) else None
    if mint_info is None or mint_info[1] != CYX_DECIMALS:
        problem = (
            "is not a mint of the SPL Token program on this cluster"
            if mint_info is None
            else f"has {mint_info[1]} decimals"
        )
        fix = f"name a mint with {CYX_DECIMALS} decimals"
        raise LocalError(f"{base58(mint)} {problem}", field="mint", fix=fix)


async def initialisation_cost(rpc: Rpc) -> int:
    """Return the lamports that initialising the program costs in rent and fees."""
    rents = [await rpc.rent(size) for size in (CONFIG_BYTES, TOKEN_ACCOUNT_BYTES, PURSE_BYTES)]
    return sum(rents) + LAMPORTS_PER_SIGNATURE + rpc.policy.priority_fee_max_lamports


def preset_upload(cluster: LocalChain) -> None:
    """Put the program into its upload buffer, if the chain is new and not stored.

    The deployment then skips the upload's forty transactions, which are a tenth of a short simulation.
    """
    if cluster.store is None and cluster.account(LOCAL_PROGRAM_ID) is None:
        data = buffer_data(cluster.faucet.pubkey(), program_elf())
        cluster.preset_account(local_keypair(_BUFFER_ROLE).pubkey(), data, LOADER_PROGRAM)


async def initialise_local_program(cluster: LocalChain, waits: Waits | None) -> None:
    """Deploy and initialise the program on a local chain if needed, or upgrade that of an earlier release.

    Raises LocalError if the chain already has different `waits`.
    """
    rpc = DirectRpc(cluster)
    faucet = cluster.faucet
    if await rpc.get_account(LOCAL_PROGRAM_ID) is None:
        await deploy_program(rpc, faucet, local_keypair("contracts"), local_keypair(_BUFFER_ROLE), program_elf())
        cluster.advance(cluster.unix_s)  # a program can be called from the slot after its deployment on
    else:
        await _upgrade_local(cluster)
    if (account := await rpc.get_account(bytes(config_address(Pubkey.from_bytes(LOCAL_PROGRAM_ID))))) is not None:
        if waits is None:
            return
        if not account.data[_DIVISOR_AT]:  # earlier releases derived these two differently from the same options
            existing_waits = decode_config(account.data).waits
            waits = replace(waits, judging=existing_waits.judging, check_in=existing_waits.check_in)
    config = Config(
        mint=LOCAL_MINT,
        treasury=NodeId(bytes(local_keypair("treasury").pubkey())),
        genesis=cluster.genesis_hash,
        place_stake=PLACE_STAKE,
        waits=waits or waits_at(await rpc.slot_ms()),
    )
    await initialise_program(rpc, faucet, Pubkey.from_bytes(LOCAL_PROGRAM_ID), config)


async def _upgrade_local(cluster: LocalChain) -> None:
    """Install today's program through the loader, and convert the old one's contracts. The old code stays in place
    until the upload is complete, and an interrupted upgrade resumes at the next start."""
    rpc = DirectRpc(cluster)
    faucet = cluster.faucet
    program = Pubkey.from_bytes(LOCAL_PROGRAM_ID)
    elf = program_elf()
    deployment = await program_data(rpc, program)

    async def next_slot(rpc: Rpc, slot: int) -> None:
        cluster.advance(cluster.unix_s)

    if deployment is not None and not deployment.holds(elf):
        if deployment.authority != bytes(faucet.pubkey()):
            fix = "run cyxnode chain deploy --upgrade with the key that deployed it"
            _log.warning("the chain has another version of the Solana program, which it may not replace", fix=fix)
            return
        buffer = buffer_key(faucet, program, elf)
        await upgrade_program(rpc, faucet, program, buffer, elf, deployment, leave_slot=next_slot)
        cluster.advance(cluster.unix_s)
        _log.info("chain.program_upgraded", program=str(program), slot=cluster.slot)
    if (config := await read_config(rpc, program)) and (count := await convert_contracts(rpc, faucet, program, config)):
        _log.info("chain.contracts_converted", contracts=count)


def program_elf() -> bytes:
    """Return the program's binary. Raises LocalError if it cannot be read."""
    fix = "reinstall cyxnode, or build it with make program"
    with file_errors(f"{PROGRAM_PATH} cannot be read", field="program", fix=fix):
        return PROGRAM_PATH.read_bytes()
