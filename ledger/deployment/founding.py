"""The program's Config on any cluster: made once, by whoever may upgrade the program, and never changed.

On the local chain the faucet's key does so, after it has deployed the program like anybody else.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

import structlog
from solders.keypair import Keypair
from solders.pubkey import Pubkey

from ...protocol.contract.accounts import Config, Waits
from ...protocol.errors import LocalError
from ...protocol.limits.shared import MICRO
from ...protocol.units import MicroCyx, NodeId, base58
from ..client.rpc import Rpc, TransactionFault
from ..client.sender import LAMPORTS_PER_SIGNATURE, send_and_confirm
from ..client.transaction import instruction_error
from ..contracts.errors import ERRORS
from ..contracts.instructions import initialise
from ..contracts.layout import CONFIG_BYTES, LOCAL_PROGRAM_ID, PROGRAM_PATH, PURSE_BYTES, config_address, decode_config
from ..local.chain import LocalChain
from ..runtime.addresses import LOCAL_MINT, TOKEN_PROGRAM, local_keypair
from ..runtime.token import CYX_DECIMALS, TOKEN_ACCOUNT_BYTES, read_mint
from ..server.direct import DirectRpc
from .conversion import convert_contracts
from .deploy import buffer_key, deploy_program, program_data, upgrade_program
from .waits import waits_at

PLACE_STAKE: Final = MicroCyx(100 * MICRO)
_DIVISOR_AT = 3  # in Config
_log = structlog.get_logger()


async def found(rpc: Rpc, authority: Keypair, program: Pubkey, config: Config) -> bool:
    """Make Config, the vault and the treasury's purse; False when they were there already on the same terms.

    LocalError when they are there on others. Raises what `send_and_confirm` raises.
    """
    there = await read_config(rpc, program)
    if there is not None:
        require_same_terms(program, there, config)
        return False
    try:
        await send_and_confirm(rpc, [initialise(program, authority.pubkey(), config)], [authority])
    except TransactionFault as fault:
        _, code = instruction_error(fault.error) or (0, None)
        raise TransactionFault(fault.error, message=ERRORS.get(code or 0, ""), logs=fault.logs) from fault
    return True


def require_same_terms(program: Pubkey, existing: Config, wished: Config) -> None:
    """LocalError unless the program's Config is the wished one."""
    if existing != wished:
        text = f"{program} was initialised with different terms, which cannot be changed"
        raise LocalError(text, field="terms", fix="deploy under a new program key, or keep the old terms")


async def read_config(rpc: Rpc, program: Pubkey) -> Config | None:
    """Config of `program`; None before it is founded."""
    account = await rpc.get_account(bytes(config_address(program)))
    return decode_config(account.data) if account is not None and account.owner == bytes(program) else None


async def require_mint(rpc: Rpc, mint: bytes) -> None:
    """LocalError unless `mint` is a token of the classic program with six decimals."""
    account = await rpc.get_account(mint)
    found = read_mint(account.data) if account and account.owner == bytes(TOKEN_PROGRAM) else None
    if found is None or found[1] != CYX_DECIMALS:
        what = "is not a mint of the SPL Token program on this cluster" if found is None else f"has {found[1]} decimals"
        fix = f"name a mint with {CYX_DECIMALS} decimals"
        raise LocalError(f"{base58(mint)} {what}", field="mint", fix=fix)


async def founding_cost(rpc: Rpc) -> int:
    """Lamports for Config, the vault and the treasury's purse, and fees."""
    rents = [await rpc.rent(size) for size in (CONFIG_BYTES, TOKEN_ACCOUNT_BYTES, PURSE_BYTES)]
    return sum(rents) + LAMPORTS_PER_SIGNATURE + rpc.policy.priority_fee_max_lamports


async def found_local(cluster: LocalChain, waits: Waits | None) -> None:
    """Bring the program and its Config onto a local chain, as far as they are not there, and replace the program of
    an earlier release. LocalError when the chain has other `waits` than those asked for."""
    rpc = DirectRpc(cluster)
    faucet = cluster.faucet
    if await rpc.get_account(LOCAL_PROGRAM_ID) is None:
        buffer = local_keypair("contracts buffer")
        await deploy_program(rpc, faucet, local_keypair("contracts"), buffer, program_elf())
        cluster.advance(cluster.unix_s)  # a program can be called from the slot after its deployment on
    else:
        await _upgrade_local(cluster)
    if (account := await rpc.get_account(bytes(config_address(Pubkey.from_bytes(LOCAL_PROGRAM_ID))))) is not None:
        if waits is None:
            return
        if not account.data[_DIVISOR_AT]:  # an earlier release had other values for these two, under the same options
            kept = decode_config(account.data).waits
            waits = replace(waits, judging=kept.judging, check_in=kept.check_in)
    config = Config(
        mint=LOCAL_MINT, treasury=NodeId(bytes(local_keypair("treasury").pubkey())), genesis=cluster.genesis_hash,
        place_stake=PLACE_STAKE, waits=waits or waits_at(await rpc.slot_ms()),
    )  # fmt: skip
    await found(rpc, faucet, Pubkey.from_bytes(LOCAL_PROGRAM_ID), config)


async def _upgrade_local(cluster: LocalChain) -> None:
    """Install today's program through the loader, and convert the old one's contracts. The old code stays in place
    until the upload is complete, and an interrupted upgrade resumes at the next start."""
    rpc = DirectRpc(cluster)
    faucet = cluster.faucet
    program = Pubkey.from_bytes(LOCAL_PROGRAM_ID)
    elf = program_elf()
    installed = await program_data(rpc, program)

    async def next_slot(rpc: Rpc, slot: int) -> None:
        cluster.advance(cluster.unix_s)

    if installed is not None and not installed.holds(elf):
        if installed.authority != bytes(faucet.pubkey()):
            fix = "run cyxnode chain deploy --upgrade with the key that deployed it"
            _log.warning("the chain has another version of the Solana program, which it may not replace", fix=fix)
            return
        buffer = buffer_key(faucet, program, elf)
        await upgrade_program(rpc, faucet, program, buffer, elf, installed, leave_slot=next_slot)
        cluster.advance(cluster.unix_s)
        _log.info("chain.program_upgraded", program=str(program), slot=cluster.slot)
    if (config := await read_config(rpc, program)) and (count := await convert_contracts(rpc, faucet, program, config)):
        _log.info("chain.contracts_converted", contracts=count)


def program_elf() -> bytes:
    """The program as built; LocalError when it cannot be read."""
    try:
        return PROGRAM_PATH.read_bytes()
    except OSError as error:
        text = f"{PROGRAM_PATH} cannot be read: {error.strerror}"
        raise LocalError(text, field="program", fix="reinstall cyxnode, or build it with make program") from error
