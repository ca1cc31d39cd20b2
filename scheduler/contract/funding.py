"""Moves money from a key's wallet into its escrow account, for a buyer's contracts and for a node's stake."""

from __future__ import annotations

from contextlib import suppress

import trio

from ...protocol.contract.instructions import Deposit, Stake
from ...protocol.errors import CyxError, LocalError
from ...protocol.limits.deal import REFILL_CHECK_S
from ...protocol.ports.ledger import Faucet, Ledger
from ...protocol.units import Lamports, MicroCyx, base58, format_cyx, format_sol

FEES_KEPT_LAMPORTS = 1_000_000  # that stay in the wallet, for transactions


async def fill_purse(
    ledger: Ledger,
    field: str,
    what: str,
    *,
    balance: int = 0,
    stake: int = 0,
    rent: int = 0,
    faucet: Faucet | None = None,
) -> str:
    """Have so much in our purse; what it lacks comes out of the wallet of the same key, which a `faucet` refills.
    Returns the transaction, or nothing if there was enough. LocalError when the wallet does not have it: `field` names
    whose fault that is."""
    purse = await ledger.purse(ledger.signer)
    wallet = await ledger.wallet(ledger.signer)
    held, staked, lamports = (0, 0, 0) if purse is None else (purse.balance, purse.stake, purse.lamports)
    stake = max(0, stake - staked)
    rent = max(0, rent - lamports)
    needed = balance + stake
    if needed <= held and not stake and not rent:
        return ""
    address = base58(ledger.signer)
    more = f"ask the network's operator for %s (`cyxnode network grant {address}`)"
    if faucet is None:
        more += "; on a local chain, add --faucet"
    elif needed > held + wallet.micro_cyx or rent + FEES_KEPT_LAMPORTS > wallet.lamports:
        if refusal := await faucet(needed - held):
            more += f": {refusal.replace('%', '')}"
        wallet = await ledger.wallet(ledger.signer)
    if needed > held + wallet.micro_cyx:
        there = f"the escrow balance and the wallet hold {format_cyx(held + wallet.micro_cyx)} CYX"
        fix = f"use a smaller {field}, or {more % 'CYX'}"
        raise LocalError(f"{what} {format_cyx(needed)} CYX, {there}", field=field, fix=fix)
    if rent and rent + FEES_KEPT_LAMPORTS > wallet.lamports:
        raise LocalError(
            f"a contract needs {format_sol(rent)} SOL, most of which is refunded; the wallet holds "
            f"{format_sol(wallet.lamports)} SOL",
            field="wallet",
            fix=more % "SOL",
        )
    deposit = Deposit(MicroCyx(max(0, needed - held)), Lamports(rent))
    return await ledger.submit(deposit, *([Stake(stake)] if stake else []))


async def keep_sol(faucet: Faucet) -> None:
    """Until cancelled. Registrations and claims cost transaction fees."""
    while True:
        await trio.sleep(REFILL_CHECK_S)
        with suppress(CyxError):  # the node reports an unreachable chain elsewhere
            await faucet(0)
