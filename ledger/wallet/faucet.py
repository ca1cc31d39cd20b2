"""Faucet requests and transfers, for `cyxnode chain airdrop` and `cyxnode wallet send`."""

from __future__ import annotations

import trio
from solders.instruction import Instruction
from solders.keypair import Keypair
from solders.pubkey import Pubkey
from solders.system_program import TransferParams, transfer

from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import ChainRejected, ChainUnreachable, TransactionUnknown
from ..client.rpc import FaucetRpc, Rpc
from ..client.sender import send_and_confirm
from ..client.transaction import cause_and_fix
from ..limits import CONFIRM_POLL_MAX_S, CONFIRM_POLL_S, CONFIRM_TIMEOUT_S
from ..runtime.addresses import MEMO_PROGRAM, associated_token_address
from ..runtime.token import create_associated
from ..runtime.token import transfer_tokens as transfer_instruction


async def request_airdrop(rpc: FaucetRpc, address: bytes, lamports: int) -> str:
    """Request SOL from the faucet, wait for confirmation, and return the signature."""
    return await _wait_confirmed(rpc, await rpc.request_airdrop(address, lamports))


async def request_tokens(rpc: FaucetRpc, address: bytes, micro_cyx: int) -> str:
    """Request CYX from the faucet, wait for confirmation, and return the signature."""
    return await _wait_confirmed(rpc, await rpc.request_tokens(address, micro_cyx))


async def fund_purse(rpc: FaucetRpc, owner: bytes, micro_cyx: int, lamports: int) -> str:
    """Request CYX and SOL for an escrow account, wait for confirmation, and return the signature."""
    return await _wait_confirmed(rpc, await rpc.fund_purse(owner, micro_cyx, lamports))


async def transfer_tokens(rpc: Rpc, key: KeyPair, mint: bytes, to: bytes, micro_cyx: int, *, reference: str) -> str:
    """Send CYX, creating the receiver's account. `reference` is a memo that keeps equal payments apart."""
    signer = Keypair.from_seed(key.seed)
    token = Pubkey.from_bytes(mint)
    payer = signer.pubkey()
    receiver = Pubkey.from_bytes(to)
    source, destination = (associated_token_address(owner, token) for owner in (payer, receiver))
    instructions = [
        create_associated(payer, receiver, token),
        transfer_instruction(source, token, destination, payer, micro_cyx),
        _memo(reference),
    ]
    return await send_and_confirm(rpc, instructions, [signer])


async def transfer_lamports(rpc: Rpc, key: KeyPair, to: bytes, lamports: int, *, reference: str) -> str:
    """Send SOL. `reference` is a memo that keeps equal payments apart."""
    signer = Keypair.from_seed(key.seed)
    params = TransferParams(from_pubkey=signer.pubkey(), to_pubkey=Pubkey.from_bytes(to), lamports=lamports)
    return await send_and_confirm(rpc, [transfer(params), _memo(reference)], [signer])


def _memo(reference: str) -> Instruction:
    return Instruction(MEMO_PROGRAM, reference.encode(), [])


async def _wait_confirmed(rpc: Rpc, signature: str) -> str:
    cause = f"the faucet's transaction was not confirmed within {CONFIRM_TIMEOUT_S:.0f} s"
    with trio.move_on_after(CONFIRM_TIMEOUT_S):
        while True:
            try:
                status = await rpc.status(signature)
            except ChainUnreachable as error:
                status = None
                cause = str(error)
                await trio.sleep(CONFIRM_POLL_MAX_S)
            if status is not None and status.confirmed:
                if status.error is not None:
                    cause, fix = cause_and_fix(status.error)
                    raise ChainRejected(cause, fix=fix)
                return signature
            await trio.sleep(CONFIRM_POLL_S)
    raise TransactionUnknown(signature, cause)
