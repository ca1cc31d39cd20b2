"""`cyxnode wallet deposit`, `withdraw` and `stake`: move funds between wallet, escrow balance and stake."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import click
import trio

from ...client.config import load_config
from ...client.profile import Profile
from ...common.options import option
from ...protocol.contract.instructions import Deposit, Instruction, Stake, Withdraw
from ...protocol.errors import CyxError, LocalError
from ...protocol.units import Lamports, MicroCyx, format_cyx, parse_cyx, parse_sol
from ..options.settings import profile_options
from .session import confirm_or_abort, open_wallet, print_transaction, yes_option
from .text import purse_json

if TYPE_CHECKING:
    from ...protocol.contract.accounts import Purse

NO_SOL = Lamports(0)


@click.command()
@click.argument("amount")
@click.option(
    "--sol", default="0", show_default=True, help="SOL to deposit as well. Each open contract needs about 0.006 SOL."
)
@profile_options("requester")
@yes_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def deposit(amount: str, sol: str, profile: Profile, yes: bool, as_json: bool) -> None:
    """Move AMOUNT CYX from the wallet to the escrow balance, which pays for jobs and stake."""
    micro_cyx = parse_cyx(amount, field="amount")
    lamports = parse_sol(sol, field="sol")
    text = f"deposit {format_cyx(micro_cyx)} CYX into escrow"
    _send(profile, [Deposit(micro_cyx, lamports)], text, yes=yes, as_json=as_json)


@click.command()
@click.argument("amount")
@click.option("--sol", default="0", show_default=True, help="SOL to withdraw as well.")
@profile_options("requester")
@yes_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def withdraw(amount: str, sol: str, profile: Profile, yes: bool, as_json: bool) -> None:
    """Move AMOUNT CYX from the escrow balance back to the wallet."""
    micro_cyx = parse_cyx(amount, field="amount")
    lamports = parse_sol(sol, field="sol")
    text = f"withdraw {format_cyx(micro_cyx)} CYX from escrow"
    _send(profile, [Withdraw(micro_cyx, lamports)], text, yes=yes, as_json=as_json)


@click.command()
@click.argument("amount")
@option(
    "--unstake",
    "out",
    is_flag=True,
    help="Unstake AMOUNT instead. Stake that deposits or juror registrations lock cannot be unstaked.",
)
@profile_options("node")
@yes_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def stake(amount: str, out: bool, profile: Profile, yes: bool, as_json: bool) -> None:
    """Add AMOUNT CYX to a node's stake, from its escrow balance, then its wallet, then the network's faucet."""
    micro_cyx = parse_cyx(amount, field="amount")
    text = f"unstake {format_cyx(micro_cyx)} CYX" if out else f"stake {format_cyx(micro_cyx)} CYX"
    instructions: list[Instruction] = [Stake(-micro_cyx if out else micro_cyx)]
    _send(profile, instructions, text, yes=yes, as_json=as_json, required_balance=0 if out else micro_cyx)


def _send(
    profile: Profile, instructions: list[Instruction], text: str, *, yes: bool, as_json: bool, required_balance: int = 0
) -> None:
    """Send `instructions` in one transaction, after asking for confirmation on a terminal.

    If the escrow balance is below `required_balance`, the same transaction first deposits the difference.
    """
    key_pair, _ = profile.identity()

    async def transact() -> None:
        from ...client.network.funding import faucet_of

        async with open_wallet(profile.rpc, profile.program, key_pair) as wallet:
            purse = await wallet.ledger.purse(key_pair.node_id)
            shortfall = max(0, required_balance - (purse.balance if purse is not None else 0))
            if shortfall and load_config(profile.home).network.get("faucet") is True:
                # If the faucet refuses, `_check_funds` reports the shortfall.
                await faucet_of(wallet.rpc, wallet.ledger)(shortfall)
            _check_funds(purse, instructions, (await wallet.ledger.wallet(key_pair.node_id)).micro_cyx, shortfall)
            confirm_or_abort(f"{text}?", yes=yes)
            top_up = [Deposit(MicroCyx(shortfall), NO_SOL)] if shortfall else []
            signature = await wallet.ledger.submit(*top_up, *instructions)
            summary = await wallet.transaction_summary(signature)
            new_purse = None
            with suppress(CyxError):  # The transaction has succeeded even if this read fails.
                new_purse = await wallet.ledger.purse(key_pair.node_id)
        balance_line = (
            f"\nescrow     {format_cyx(new_purse.balance)} CYX, stake {format_cyx(new_purse.stake)} CYX"
            if new_purse
            else ""
        )
        print_transaction(as_json, f"done: {text}{balance_line}", {**summary, "escrow": purse_json(new_purse)})

    trio.run(transact)


def _check_funds(purse: Purse | None, instructions: list[Instruction], wallet_balance: int, shortfall: int) -> None:
    """Raise LocalError if the Solana program would reject the instructions for lack of funds."""
    for instruction in instructions:
        needed = instruction.amount if isinstance(instruction, Deposit) else shortfall
        if needed > wallet_balance:
            text = f"{format_cyx(needed)} CYX is more than the wallet's {format_cyx(wallet_balance)} CYX"
            raise LocalError(text, field="amount", fix="use a smaller amount, or send tokens to the wallet first")
        if isinstance(instruction, Withdraw) and instruction.amount > (purse.balance if purse else 0):
            text = f"the escrow balance is {format_cyx(purse.balance if purse else 0)} CYX"
            raise LocalError(
                text, field="amount", fix="use a smaller amount, or unstake first with `wallet stake --unstake`"
            )
        if isinstance(instruction, Stake) and -instruction.amount > (purse.free_stake if purse else 0):
            text = f"{format_cyx(max(0, purse.free_stake if purse else 0))} CYX of the stake are free"
            fix = (
                "wait for open claims to be judged; stake for juror registrations unlocks three days after the last "
                "check-in"
            )
            raise LocalError(text, field="amount", fix=fix)
