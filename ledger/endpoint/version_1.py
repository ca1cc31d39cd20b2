"""A third party's version 1 transaction, which anybody can put into the history of any address."""

from __future__ import annotations

from collections.abc import Sequence

from solders.hash import Hash
from solders.instruction import AccountMeta, Instruction
from solders.message import MessageV1, TransactionConfig
from solders.pubkey import Pubkey
from solders.system_program import TransferParams, transfer
from solders.transaction import VersionedTransaction

from ..local.chain import LocalChain

NAMED_ACCOUNTS_MAX = 16
_LOADED_BYTES_MAX = 64 * 1024 * 1024


def send_version_1(cluster: LocalChain, addresses: Sequence[bytes], lamports: int = 0) -> str:
    """Transfer `lamports` from the faucet to the first address and name the others; returns the signature."""
    payer = cluster.faucet.pubkey()
    first, *others = (Pubkey.from_bytes(address) for address in addresses[:NAMED_ACCOUNTS_MAX])
    payment = transfer(TransferParams(from_pubkey=payer, to_pubkey=first, lamports=lamports))
    accounts = [*payment.accounts, *(AccountMeta(address, False, False) for address in others)]
    # The transaction count keeps two such transactions of one slot apart.
    units = 10_000 + cluster.transaction_count % 100_000
    config = TransactionConfig(compute_unit_limit=units, loaded_accounts_data_size_limit=_LOADED_BYTES_MAX)
    instruction = Instruction(payment.program_id, payment.data, accounts)
    blockhash = Hash(cluster.latest_blockhash()[0])
    message = MessageV1.try_compile(payer, [instruction], blockhash, config)
    return cluster.send(bytes(VersionedTransaction(message, [cluster.faucet])), preflight=False)
