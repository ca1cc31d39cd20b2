"""Addresses that Solana itself defines, and the fixed keys of the local chain.

The local chain's keys are derived from public text. That is safe because its funds are worthless and its server listens
only on loopback, and a fixed program id lets every tool find the program without configuration.
"""

from __future__ import annotations

from hashlib import sha256
from typing import Final

from solders.keypair import Keypair
from solders.pubkey import Pubkey

SYSTEM_PROGRAM: Final = Pubkey.default()
TOKEN_PROGRAM: Final = Pubkey.from_string("TokenkegQfeZyiNwAJbNbGKPFXCWuBvf9Ss623VQ5DA")
ASSOCIATED_TOKEN_PROGRAM: Final = Pubkey.from_string("ATokenGPvbdGVxr1b2hvZbsiqW5xWH25efTNsLJA8knL")
ED25519_PRECOMPILE: Final = Pubkey.from_string("Ed25519SigVerify111111111111111111111111111")
MEMO_PROGRAM: Final = Pubkey.from_string("MemoSq4gqABAXKb96qnH8TysNcWxMyWCqXgDLGmfcHr")
LOADER_PROGRAM: Final = Pubkey.from_string("BPFLoaderUpgradeab1e11111111111111111111111")
INSTRUCTIONS_SYSVAR: Final = Pubkey.from_string("Sysvar1nstructions1111111111111111111111111")
SLOT_HASHES_SYSVAR: Final = Pubkey.from_string("SysvarS1otHashes111111111111111111111111111")
CLOCK_SYSVAR: Final = Pubkey.from_string("SysvarC1ock11111111111111111111111111111111")
RENT_SYSVAR: Final = Pubkey.from_string("SysvarRent111111111111111111111111111111111")


def program_data_address(program: Pubkey) -> Pubkey:
    """Return the account in which the upgradeable loader keeps a program's code and upgrade authority."""
    return Pubkey.find_program_address([bytes(program)], LOADER_PROGRAM)[0]


def associated_token_address(owner: Pubkey, mint: Pubkey) -> Pubkey:
    """Return a wallet's associated token account for a mint of the classic token program."""
    seeds = [bytes(owner), bytes(TOKEN_PROGRAM), bytes(mint)]
    return Pubkey.find_program_address(seeds, ASSOCIATED_TOKEN_PROGRAM)[0]


def local_keypair(role: str) -> Keypair:
    """Return the local chain's fixed key for a role such as 'faucet', 'mint', 'treasury' or 'contracts'."""
    return Keypair.from_seed(sha256(f"cyxnode local {role}".encode()).digest())


LOCAL_MINT: Final[bytes] = bytes(local_keypair("mint").pubkey())
