"""The local chain's faucet, which transfers SOL, mints CYX and funds escrow accounts.

Grants are ordinary transactions that the faucet's key signs. A memo with the chain's transaction count keeps equal
requests from being dropped as duplicates.
"""

from __future__ import annotations

from solders.instruction import Instruction
from solders.pubkey import Pubkey
from solders.system_program import TransferParams, transfer

from ...protocol.contract.instructions import Deposit
from ...protocol.errors import LocalError
from ...protocol.units import Lamports, MicroCyx, NodeId
from ..client.sender import sign
from ..contracts.instructions import deposit
from ..contracts.layout import LOCAL_PROGRAM_ID
from ..limits import AIRDROP_MAX_LAMPORTS, FAUCET_MAX_MICRO_CYX
from ..runtime.addresses import LOCAL_MINT, MEMO_PROGRAM, associated_token_address
from ..runtime.token import create_associated, mint_to
from .chain import LocalChain


def airdrop(cluster: LocalChain, address: bytes, lamports: int) -> str:
    """Transfer SOL to an address, and return the signature. Raises LocalError above AIRDROP_MAX_LAMPORTS."""
    if not 0 < lamports <= AIRDROP_MAX_LAMPORTS:
        raise LocalError(f"{lamports} lamports", field="lamports", fix=f"between 1 and {AIRDROP_MAX_LAMPORTS}")
    faucet = cluster.faucet.pubkey()
    grant = TransferParams(from_pubkey=faucet, to_pubkey=Pubkey.from_bytes(address), lamports=lamports)
    return _send(cluster, [transfer(grant)])


def give_tokens(cluster: LocalChain, address: bytes, micro_cyx: int) -> str:
    """Mint CYX into an address's token account, creating it if needed. Raises LocalError above the faucet's limit."""
    if not 0 < micro_cyx <= FAUCET_MAX_MICRO_CYX:
        raise LocalError(f"{micro_cyx} micro-CYX", field="amount", fix=f"between 1 and {FAUCET_MAX_MICRO_CYX}")
    faucet = cluster.faucet.pubkey()
    owner = Pubkey.from_bytes(address)
    mint = Pubkey.from_bytes(LOCAL_MINT)
    destination = associated_token_address(owner, mint)
    return _send(cluster, [create_associated(faucet, owner, mint), mint_to(mint, destination, faucet, micro_cyx)])


def fund_purse(cluster: LocalChain, owner: bytes, micro_cyx: int, lamports: int) -> str:
    """Deposit new CYX and SOL into a key's escrow account. Raises LocalError above the faucet's limits."""
    if not 0 <= micro_cyx <= FAUCET_MAX_MICRO_CYX:
        raise LocalError(f"{micro_cyx} micro-CYX", field="amount", fix=f"at most {FAUCET_MAX_MICRO_CYX}")
    if not 0 <= lamports <= AIRDROP_MAX_LAMPORTS:
        raise LocalError(f"{lamports} lamports", field="lamports", fix=f"at most {AIRDROP_MAX_LAMPORTS}")
    faucet = cluster.faucet.pubkey()
    program = Pubkey.from_bytes(LOCAL_PROGRAM_ID)
    mint = Pubkey.from_bytes(LOCAL_MINT)
    grant = Deposit(MicroCyx(micro_cyx), Lamports(lamports))
    instructions = [
        create_associated(faucet, faucet, mint),
        mint_to(mint, associated_token_address(faucet, mint), faucet, micro_cyx),
        deposit(program, NodeId(bytes(faucet)), owner, LOCAL_MINT, grant),
    ]
    return _send(cluster, instructions)


def _send(cluster: LocalChain, instructions: list[Instruction]) -> str:
    memo = Instruction(MEMO_PROGRAM, f"faucet {cluster.transaction_count}".encode(), [])
    blockhash, _ = cluster.latest_blockhash()
    return cluster.send(sign([*instructions, memo], [cluster.faucet], blockhash))
