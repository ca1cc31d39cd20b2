"""Giving a key SOL and newly minted CYX, signed by the network's authority."""

from __future__ import annotations

import os

from solders.instruction import Instruction
from solders.pubkey import Pubkey
from solders.system_program import TransferParams, transfer

from ..runtime.addresses import MEMO_PROGRAM, associated_token_address
from ..runtime.token import create_associated, mint_to


def grant_instructions(
    authority: Pubkey,
    mint: Pubkey,
    receiver: Pubkey,
    *,
    micro_cyx: int = 0,
    lamports: int = 0,
    payer: Pubkey | None = None,
) -> list[Instruction]:
    """Return the instructions of a grant.

    A random memo keeps equal grants from being dropped as duplicates. The SOL comes from `payer`, which defaults to the
    authority.
    """
    payer = payer or authority
    instructions = [Instruction(MEMO_PROGRAM, f"grant {os.urandom(8).hex()}".encode(), [])]
    if lamports:
        instructions.append(transfer(TransferParams(from_pubkey=payer, to_pubkey=receiver, lamports=lamports)))
    if micro_cyx:
        account = associated_token_address(receiver, mint)
        instructions += [create_associated(payer, receiver, mint), mint_to(mint, account, authority, micro_cyx)]
    return instructions
