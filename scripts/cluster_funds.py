"""Funds the payer and the participants of `make test-cluster`, and returns the remaining SOL afterwards."""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable

import trio
from solders.instruction import Instruction
from solders.keypair import Keypair
from solders.pubkey import Pubkey
from solders.system_program import TransferParams, transfer

from cyxnode.ledger.client.ledger import LedgerClient
from cyxnode.ledger.client.rpc import FaucetRpc, Rpc
from cyxnode.ledger.client.sender import send_and_confirm
from cyxnode.ledger.runtime.addresses import TOKEN_PROGRAM, associated_token_address
from cyxnode.ledger.runtime.parts import meta
from cyxnode.ledger.runtime.token import create_associated, read_token_account, transfer_tokens
from cyxnode.ledger.wallet.faucet import request_airdrop
from cyxnode.protocol.contract.instructions import Close, Release, Withdraw
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import ChainRejected, ChainUnreachable, LocalError
from cyxnode.protocol.units import Lamports, MicroCyx, base58, format_sol

AIRDROP_LAMPORTS = 10**9
AIRDROP_MIN_LAMPORTS = 10**8
AIRDROP_REFUSALS_MAX = 5
AIRDROP_RETRY_INTERVAL_S = 10.0
FUNDED_PER_TRANSACTION = 4
_BURN, _CLOSE_ACCOUNT = 8, 9  # instructions of the SPL Token program


def signer(key: KeyPair) -> Keypair:
    """Convert a key to the type that solders signs with."""
    return Keypair.from_seed(key.seed)


async def lamports_of(rpc: Rpc, address: bytes) -> int:
    """Return the SOL balance of an address, in lamports."""
    account = await rpc.get_account(address)
    return account.lamports if account else 0


async def top_up(rpc: FaucetRpc, address: bytes, needed: int, report_progress: Callable[[str], None]) -> None:
    """Ask the faucet until `address` holds `needed` lamports, for half as much after each refusal.

    Raises LocalError after AIRDROP_REFUSALS_MAX refusals.
    """
    airdrop_lamports = AIRDROP_LAMPORTS
    refusals = 0
    while (missing := needed - await lamports_of(rpc, address)) > 0:
        try:
            await request_airdrop(rpc, address, airdrop_lamports)
            report_progress(f"airdrop of {format_sol(airdrop_lamports)} SOL")
        except (ChainRejected, ChainUnreachable) as error:
            airdrop_lamports = max(AIRDROP_MIN_LAMPORTS, airdrop_lamports // 2)
            refusals = refusals + 1
            if refusals == AIRDROP_REFUSALS_MAX:
                fix = f"send {format_sol(missing)} SOL to {base58(address)} and run again, or pass KEY=FUNDED.json"
                raise LocalError(f"the faucet gives too little: {error}", field="payer", fix=fix) from error
            report_progress(f"the faucet refused: {error}")
            await trio.sleep(AIRDROP_RETRY_INTERVAL_S)


async def fund(rpc: Rpc, payer: KeyPair, mint: bytes, keys: Iterable[KeyPair], lamports: int, micro_cyx: int) -> None:
    """Send SOL and CYX from the payer to each key."""
    source = signer(payer).pubkey()
    token = Pubkey.from_bytes(mint)
    owners = [signer(key).pubkey() for key in keys]
    for start in range(0, len(owners), FUNDED_PER_TRANSACTION):
        instructions = []
        for owner in owners[start : start + FUNDED_PER_TRANSACTION]:
            tokens_from = associated_token_address(source, token)
            tokens_to = associated_token_address(owner, token)
            instructions += [
                transfer(TransferParams(from_pubkey=source, to_pubkey=owner, lamports=lamports)),
                create_associated(source, owner, token),
                transfer_tokens(tokens_from, token, tokens_to, source, micro_cyx),
            ]
        await send_and_confirm(rpc, instructions, [signer(payer)])


async def end_contracts(rpc: FaucetRpc, program: bytes, workers: Iterable[KeyPair], buyer: KeyPair) -> None:
    """Close the buyer's contracts with their workers' keys, and return their rent to its escrow balance."""
    ledger = LedgerClient(rpc, buyer, program)
    keys = {key.node_id: key for key in workers}
    if not await lamports_of(rpc, buyer.node_id):  # never funded, or already swept
        return
    for contract in await ledger.contracts(buyer.node_id):
        if not contract.closed:
            await LedgerClient(rpc, keys[contract.worker], program).submit(Close(contract.job))
        await ledger.submit(Release(contract.job))


async def sweep(rpc: FaucetRpc, payer: KeyPair, program: bytes, mint: bytes, key: KeyPair) -> None:
    """Return to the payer the SOL of a key's escrow account, token account and wallet. Its test tokens are burnt."""
    ledger = LedgerClient(rpc, key, program)
    owner = signer(key).pubkey()
    receiver = signer(payer).pubkey()
    token = Pubkey.from_bytes(mint)
    tokens = associated_token_address(owner, token)
    purse = await ledger.purse(key.node_id)
    if purse is not None and purse.lamports and await lamports_of(rpc, key.node_id):
        await ledger.submit(Withdraw(MicroCyx(0), Lamports(purse.lamports)))
    wallet, account = await rpc.get_accounts([key.node_id, bytes(tokens)])
    instructions = []
    if account is not None and (token_account := read_token_account(account.data)) is not None:
        account_meta = meta(tokens, writable=True)
        owner_meta = meta(owner, signer=True)
        burn = struct.pack("<BQ", _BURN, token_account.amount)
        instructions += [
            Instruction(TOKEN_PROGRAM, burn, [account_meta, meta(token, writable=True), owner_meta]),
            Instruction(
                TOKEN_PROGRAM, bytes([_CLOSE_ACCOUNT]), [account_meta, meta(receiver, writable=True), owner_meta]
            ),
        ]
    if wallet is not None and key.node_id != payer.node_id:
        instructions.append(transfer(TransferParams(from_pubkey=owner, to_pubkey=receiver, lamports=wallet.lamports)))
    if instructions:  # the payer pays the fee, so that the wallet can be emptied
        signers = [signer(payer)] if key.node_id == payer.node_id else [signer(payer), signer(key)]
        await send_and_confirm(rpc, instructions, signers)
