"""Moves money from a key's wallet into its escrow account, for a buyer's contracts and for a node's stake."""

from __future__ import annotations

from contextlib import suppress

import trio

from ...protocol.contract.instructions import Deposit, Stake
from ...protocol.errors import CyxError, LocalError
from ...protocol.limits.deal import REFILL_CHECK_S
from ...protocol.ports.ledger import Faucet, Ledger
from ...protocol.units import Lamports, MicroCyx, base58, format_cyx, format_sol

FEES_KEPT_LAMPORTS = 1_000_000  # Left in the wallet for transaction fees.


class FaucetEmpty(LocalError):
    """The faucet has refused the missing funds. It gives more later, or the operator can grant them."""


async def fill_purse(
    ledger: Ledger,
    field: str,
    error_prefix: str,
    *,
    balance: int = 0,
    stake: int = 0,
    rent: int = 0,
    faucet: Faucet | None = None,
) -> str:
    """Top up our escrow account from the wallet until it holds the given balance, stake and rent.

    A `faucet` refills the wallet if necessary. Returns the transaction's signature, or an empty string if nothing was
    missing. If the wallet has too little, raises a LocalError for `field` whose message begins with `error_prefix`.
    """
    purse = await ledger.purse(ledger.signer)
    wallet = await ledger.wallet(ledger.signer)
    escrow_balance, staked, lamports = (0, 0, 0) if purse is None else (purse.balance, purse.stake, purse.lamports)
    stake = max(0, stake - staked)
    rent = max(0, rent - lamports)
    needed = balance + stake
    if needed <= escrow_balance and not stake and not rent:
        return ""
    address = base58(ledger.signer)
    advice = f"get %s from anybody who has some, or from the network's operator (`cyxnode network grant {address}`)"
    error_type = LocalError
    if faucet is None:
        advice += "; only on a chain with a faucet, add --faucet"
    elif needed > escrow_balance + wallet.micro_cyx or rent + FEES_KEPT_LAMPORTS > wallet.lamports:
        if refusal := await faucet(needed - escrow_balance):
            advice += f": {refusal.replace('%', '')}"
            error_type = FaucetEmpty
        wallet = await ledger.wallet(ledger.signer)
    if needed > escrow_balance + wallet.micro_cyx:
        funds_text = "and the escrow balance and the wallet hold less"  # A gateway passes this on to added keys.
        fix = f"use a smaller {field}, or {advice % 'CYX'}"
        raise error_type(f"{error_prefix} {format_cyx(needed)} CYX, {funds_text}", field=field, fix=fix)
    if rent and rent + FEES_KEPT_LAMPORTS > wallet.lamports:
        raise error_type(
            f"a contract needs {format_sol(rent)} SOL, most of which is refunded; the wallet holds too little",
            field="wallet",
            fix=advice % "SOL",
        )
    deposit = Deposit(MicroCyx(max(0, needed - escrow_balance)), Lamports(rent))
    return await ledger.submit(deposit, *([Stake(stake)] if stake else []))


async def keep_sol(faucet: Faucet) -> None:
    """Refill the wallet's SOL from the faucet until cancelled, because registrations and claims cost fees."""
    while True:
        await trio.sleep(REFILL_CHECK_S)
        with suppress(CyxError):  # the node reports an unreachable chain elsewhere
            await faucet(0)
