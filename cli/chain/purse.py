"""`cyxnode wallet deposit | withdraw | stake`: between a wallet, its purse, and the stake in it."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import click
import trio

from ...client.config import load_config
from ...client.json_keys import with_standard_keys
from ...client.profile import Profile
from ...common.options import option
from ...protocol.contract.instructions import Deposit, Instruction, Stake, Withdraw
from ...protocol.errors import CyxError, LocalError
from ...protocol.units import Lamports, MicroCyx, format_cyx, parse_cyx, parse_sol
from ..options.settings import profile_options
from .session import ask, open_wallet, say_done, yes_option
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
    more = parse_cyx(amount, field="amount")
    lamports = parse_sol(sol, field="sol")
    _send(profile, [Deposit(more, lamports)], f"deposit {format_cyx(more)} CYX into escrow", yes=yes, as_json=as_json)


@click.command()
@click.argument("amount")
@click.option("--sol", default="0", show_default=True, help="SOL to withdraw as well.")
@profile_options("requester")
@yes_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def withdraw(amount: str, sol: str, profile: Profile, yes: bool, as_json: bool) -> None:
    """Move AMOUNT CYX from the escrow balance back to the wallet."""
    less = parse_cyx(amount, field="amount")
    lamports = parse_sol(sol, field="sol")
    _send(profile, [Withdraw(less, lamports)], f"withdraw {format_cyx(less)} CYX from escrow", yes=yes, as_json=as_json)


@click.command()
@click.argument("amount")
@option(
    "--unstake",
    "out",
    former=("--out",),
    is_flag=True,
    help="Unstake AMOUNT instead. Stake that deposits or juror registrations lock cannot be unstaked.",
)
@profile_options("node")
@yes_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def stake(amount: str, out: bool, profile: Profile, yes: bool, as_json: bool) -> None:
    """Add AMOUNT CYX to a node's stake, from its escrow balance, then its wallet, then the network's faucet."""
    units = parse_cyx(amount, field="amount")
    text = f"unstake {format_cyx(units)} CYX" if out else f"stake {format_cyx(units)} CYX"
    wished: list[Instruction] = [Stake(-units if out else units)]
    _send(profile, wished, text, yes=yes, as_json=as_json, fills=0 if out else units)


def _send(profile: Profile, wished: list[Instruction], text: str, *, yes: bool, as_json: bool, fills: int = 0) -> None:
    """One transaction, after a question on a terminal. `fills`: the purse must have so much first."""
    pair, _ = profile.identity()

    async def work() -> None:
        from ...client.network.funding import faucet_of

        async with open_wallet(profile.rpc, profile.program, pair) as wallet:
            purse = await wallet.ledger.purse(pair.node_id)
            missing = max(0, fills - (purse.balance if purse is not None else 0))
            if missing and load_config(profile.home).network.get("faucet") is True:
                await faucet_of(wallet.rpc, wallet.ledger)(missing)  # after a refusal, `_check` names what is lacking
            _check(purse, wished, (await wallet.ledger.wallet(pair.node_id)).micro_cyx, missing)
            ask(f"{text}?", yes=yes)
            filled = [Deposit(MicroCyx(missing), NO_SOL)] if missing else []
            signature = await wallet.ledger.submit(*filled, *wished)
            facts = await wallet.facts(signature)
            after = None
            with suppress(CyxError):  # the transaction has landed, whatever becomes of this read
                after = await wallet.ledger.purse(pair.node_id)
        said = f"\nescrow     {format_cyx(after.balance)} CYX, stake {format_cyx(after.stake)} CYX" if after else ""
        say_done(as_json, f"done: {text}{said}", with_standard_keys({**facts, "purse": purse_json(after)}))

    trio.run(work)


def _check(purse: Purse | None, wished: list[Instruction], held: int, missing: int) -> None:
    """LocalError for what the program would refuse."""
    for wish in wished:
        needed = wish.amount if isinstance(wish, Deposit) else missing
        if needed > held:
            text = f"{format_cyx(needed)} CYX is more than the wallet's {format_cyx(held)} CYX"
            raise LocalError(text, field="amount", fix="use a smaller amount, or send tokens to the wallet first")
        if isinstance(wish, Withdraw) and wish.amount > (purse.balance if purse else 0):
            text = f"the escrow balance is {format_cyx(purse.balance if purse else 0)} CYX"
            raise LocalError(
                text, field="amount", fix="use a smaller amount, or unstake first with `wallet stake --unstake`"
            )
        if isinstance(wish, Stake) and -wish.amount > (purse.free_stake if purse else 0):
            text = f"{format_cyx(max(0, purse.free_stake if purse else 0))} CYX of the stake are free"
            fix = (
                "wait for open claims to be judged; stake for juror registrations unlocks three days after the last "
                "check-in"
            )
            raise LocalError(text, field="amount", fix=fix)
