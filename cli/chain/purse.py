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
from ...protocol.units import Lamports, MicroCyx, NodeId, format_cyx, parse_cyx, parse_sol
from ..options.settings import profile_options
from .identities import acting_profile, check_funds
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
    """Move AMOUNT CYX, or `all`, from the escrow balance back to the wallet. A node's earnings lie in that balance."""
    lamports = parse_sol(sol, field="sol")
    micro_cyx = (
        trio.run(_whole_balance, acting_profile(profile)) if amount == "all" else parse_cyx(amount, field="amount")
    )
    text = f"withdraw {format_cyx(micro_cyx)} CYX from escrow"
    _send(profile, [Withdraw(micro_cyx, lamports)], text, yes=yes, as_json=as_json)


async def _whole_balance(profile: Profile) -> MicroCyx:
    async with open_wallet(profile.rpc, profile.program, profile.identity()[0]) as wallet:

        async def read(owner: NodeId) -> MicroCyx:
            purse = await wallet.ledger.purse(owner)
            if purse is None or not purse.balance:
                raise LocalError("the escrow balance is empty", field="amount", fix="see `cyxnode wallet balance`")
            return purse.balance

        return await check_funds(profile, read)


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
    profile = acting_profile(profile)
    key_pair, _ = profile.identity()

    async def transact() -> None:
        from ...client.network.funding import faucet_of

        async with open_wallet(profile.rpc, profile.program, key_pair) as wallet:
            shortfall = _shortfall(await wallet.ledger.purse(key_pair.node_id), required_balance)
            if shortfall and load_config(profile.home).network.get("faucet") is True:
                # If the faucet refuses, `_check_amounts` reports the shortfall.
                await faucet_of(wallet.rpc, wallet.ledger)(shortfall)

            async def check(owner: NodeId) -> None:
                purse = await wallet.ledger.purse(owner)
                wallet_balance = (await wallet.ledger.wallet(owner)).micro_cyx
                _check_amounts(purse, instructions, wallet_balance, _shortfall(purse, required_balance))

            # A stake helps only the node that it is meant for, so no other identity is proposed for it.
            await (check(key_pair.node_id) if required_balance else check_funds(profile, check))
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


def _shortfall(purse: Purse | None, required_balance: int) -> int:
    return max(0, required_balance - (purse.balance if purse is not None else 0))


def _check_amounts(purse: Purse | None, instructions: list[Instruction], wallet_balance: int, shortfall: int) -> None:
    """Raise LocalError if the Solana program would reject the instructions for lack of funds."""
    for instruction in instructions:
        needed = instruction.amount if isinstance(instruction, Deposit) else shortfall
        if needed > wallet_balance:
            text = f"{format_cyx(needed)} CYX is more than the wallet's {format_cyx(wallet_balance)} CYX"
            raise LocalError(text, field="amount", fix="use a smaller amount, or send tokens to the wallet first")
        if isinstance(instruction, Withdraw) and instruction.amount > (purse.balance if purse else 0):
            text = f"the escrow balance is {format_cyx(purse.balance if purse else 0)} CYX"
            unstaking = ", or unstake first with `wallet stake --unstake`" if purse and purse.free_stake > 0 else ""
            raise LocalError(text, field="amount", fix=f"use a smaller amount, or `all`{unstaking}")
        if isinstance(instruction, Stake) and -instruction.amount > (purse.free_stake if purse else 0):
            text = f"{format_cyx(max(0, purse.free_stake if purse else 0))} CYX of the stake are free"
            fix = (
                "wait for open claims to be judged; stake for juror registrations unlocks three days after the last "
                "check-in"
            )
            raise LocalError(text, field="amount", fix=fix)
