"""Builds SPL Token instructions with solana-py, and decodes token accounts and mints.

`spl` loads pydantic, which would slow the start of every command, so it is imported on first use.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from solders.instruction import AccountMeta, Instruction
from solders.pubkey import Pubkey
from solders.system_program import CreateAccountParams, create_account

from .addresses import TOKEN_PROGRAM

MINT_BYTES: Final = 82
TOKEN_ACCOUNT_BYTES: Final = 165
CYX_DECIMALS: Final = 6

# The first byte of the token program's instructions.
TRANSFER = 3
MINT_TO = 7
TRANSFER_CHECKED = 12
_INITIALIZE_MINT2 = 20


@dataclass(frozen=True, slots=True)
class TokenAccount:
    """A decoded token account. `amount` is in base units."""

    mint: bytes
    owner: bytes
    amount: int


def create_mint(payer: Pubkey, mint: Pubkey, authority: Pubkey, rent: int) -> list[Instruction]:
    """Create a mint with six decimals and no freeze authority; `payer` and `mint` sign."""
    space = CreateAccountParams(from_pubkey=payer, to_pubkey=mint, lamports=rent, space=MINT_BYTES, owner=TOKEN_PROGRAM)
    # This avoids `spl`, whose import would delay every new chain, and which pads the instruction with 32 zero bytes.
    data = bytes([_INITIALIZE_MINT2, CYX_DECIMALS]) + bytes(authority) + b"\0"
    return [create_account(space), Instruction(TOKEN_PROGRAM, data, [AccountMeta(mint, False, True)])]


def create_associated(payer: Pubkey, owner: Pubkey, mint: Pubkey) -> Instruction:
    """Create a wallet's associated token account, unless it already exists; `payer` signs."""
    from spl.token import instructions

    return instructions.create_idempotent_associated_token_account(payer, owner, mint)


def mint_to(mint: Pubkey, destination: Pubkey, authority: Pubkey, amount: int) -> Instruction:
    """Mint `amount` base units into a token account; `authority` signs."""
    from spl.token import instructions, models

    params = models.MintToParams(
        program_id=TOKEN_PROGRAM, mint=mint, dest=destination, mint_authority=authority, amount=amount
    )
    return instructions.mint_to(params)


def transfer_tokens(source: Pubkey, mint: Pubkey, destination: Pubkey, owner: Pubkey, amount: int) -> Instruction:
    """Move `amount` base units between token accounts; `owner` signs. The program checks mint and decimals."""
    from spl.token import instructions, models

    params = models.TransferCheckedParams(
        program_id=TOKEN_PROGRAM,
        source=source,
        mint=mint,
        dest=destination,
        owner=owner,
        amount=amount,
        decimals=CYX_DECIMALS,
    )
    return instructions.transfer_checked(params)


def read_token_account(data: bytes) -> TokenAccount | None:
    """Decode an initialised token account; None when `data` is something else."""
    if len(data) != TOKEN_ACCOUNT_BYTES or data[108] == 0:
        return None
    return TokenAccount(data[:32], data[32:64], int.from_bytes(data[64:72], "little"))


def read_mint(data: bytes) -> tuple[int, int] | None:
    """Return an initialised mint's supply in base units and its decimals, or None if `data` is something else."""
    if len(data) != MINT_BYTES or data[45] == 0:
        return None
    return int.from_bytes(data[36:44], "little"), data[44]
