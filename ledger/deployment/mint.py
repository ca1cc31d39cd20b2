"""The CYX mint of a deployment: creating one, and reading who may freeze the accounts of an existing one."""

from __future__ import annotations

from hashlib import sha256

from solders.keypair import Keypair
from solders.pubkey import Pubkey

from ..client.rpc import Rpc
from ..client.sender import LAMPORTS_PER_SIGNATURE, send_and_confirm
from ..runtime.addresses import associated_token_address
from ..runtime.token import MINT_BYTES, TOKEN_ACCOUNT_BYTES, create_associated, create_mint, mint_to

_FREEZE_AUTHORITY_AT = 46  # a u32 that says whether there is one, then its key


def mint_key(payer: Keypair, program: Pubkey) -> Keypair:
    """Derive the mint's key from the payer and program, so that a repeated deployment finds the same mint."""
    return Keypair.from_seed(sha256(b"cyxnode deploy mint" + payer.secret() + bytes(program)).digest())


async def mint_cost(rpc: Rpc) -> int:
    """Return the lamports needed for the mint, the payer's token account and the fees."""
    rent = await rpc.rent(MINT_BYTES) + await rpc.rent(TOKEN_ACCOUNT_BYTES)
    return rent + 2 * LAMPORTS_PER_SIGNATURE + rpc.policy.priority_fee_max_lamports


async def ensure_mint(rpc: Rpc, payer: Keypair, mint: Keypair, supply: int) -> None:
    """Unless it exists, create `mint` with `payer` as its mint authority and the holder of `supply` micro-CYX.

    It has no freeze authority. One transaction does all of this, so the supply is never minted twice.
    """
    owner = payer.pubkey()
    address = mint.pubkey()
    if await rpc.get_account(bytes(address)) is None:
        instructions = [
            *create_mint(owner, address, owner, await rpc.rent(MINT_BYTES)),
            create_associated(owner, owner, address),
            mint_to(address, associated_token_address(owner, address), owner, supply),
        ]
        await send_and_confirm(rpc, instructions, [payer, mint])


async def freeze_authority(rpc: Rpc, mint: bytes) -> bytes | None:
    """Return the key that can freeze any token account of `mint`, including the program's vault, or None."""
    account = await rpc.get_account(mint)
    option = account.data[_FREEZE_AUTHORITY_AT:MINT_BYTES] if account else b""
    return option[4:] if any(option[:4]) else None
