"""Asks a chain's faucet for test money: for a new key, and whenever a job or a stake needs more."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

import structlog

from ...ledger.client.ledger import LedgerClient
from ...ledger.client.rpc import FaucetRpc
from ...ledger.wallet.faucet import request_airdrop, request_tokens
from ...protocol.errors import ChainRejected, LocalError, RpcRefused
from ...protocol.limits.shared import MICRO
from ...protocol.ports.ledger import Faucet
from ...protocol.units import NodeId, base58

FAUCET_LAMPORTS = 1_000_000_000
FAUCET_MICRO_CYX = 500 * MICRO  # for a new key; later grants are multiples of it
_log = structlog.get_logger()


async def top_up(rpc: FaucetRpc, ledger: LedgerClient, address: NodeId) -> None:
    """Request initial test funds when a process starts.

    A refusal raises LocalError only if the key has none of that currency, so that a faucet's limit does not stop a user
    who can still pay.
    """
    wallet = await ledger.wallet(address)
    is_new = wallet.micro_cyx < FAUCET_MICRO_CYX // 2 and await ledger.purse(address) is None
    if refusal := await refill(rpc, ledger, address, FAUCET_MICRO_CYX // 2 if is_new else 0):
        wallet = await ledger.wallet(address)
        if not wallet.lamports or (is_new and not wallet.micro_cyx):
            fix = f"ask the network's operator to run `cyxnode network grant {base58(address)}`"
            raise LocalError(refusal, field="faucet", fix=fix)


def faucet_of(rpc: FaucetRpc, ledger: LedgerClient) -> Faucet:
    """Return a callback that refills the wallet of the ledger's signer."""

    async def faucet(micro_cyx: int) -> str:
        try:
            return await refill(rpc, ledger, ledger.signer, micro_cyx)
        except RpcRefused as error:  # a cluster has no faucet for CYX
            return str(error)

    return faucet


async def refill(rpc: FaucetRpc, ledger: LedgerClient, address: NodeId, micro_cyx: int) -> str:
    """Top the wallet up to at least `micro_cyx`, and add SOL if it is low. Returns the faucet's refusal, or ""."""
    wallet = await ledger.wallet(address)
    refusal = ""
    requests: list[tuple[Callable[[FaucetRpc, bytes, int], Awaitable[str]], int]] = []
    if wallet.lamports < FAUCET_LAMPORTS // 2:
        requests.append((request_airdrop, FAUCET_LAMPORTS))
    if (shortfall := micro_cyx - wallet.micro_cyx) > 0:
        requests.append((request_tokens, -(-shortfall // FAUCET_MICRO_CYX) * FAUCET_MICRO_CYX))
    for request, amount in requests:
        try:
            await request(rpc, address, amount)
        except ChainRejected as error:
            refusal = str(error)
            _log.info("faucet refused", cause=refusal)
    return refusal
