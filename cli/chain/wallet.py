"""`cyxnode wallet balance | deposit | withdraw | stake | send | history`."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING

import click
import msgspec
import trio

from ...client.profile import Profile
from ...common.options import unlisted
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import LocalError
from ...protocol.units import base58, format_sol, parse_cyx, parse_id, parse_sol
from ..limits import HISTORY_PAGE_MAX
from ..options.settings import profile_options
from .accounts import own_accounts
from .earnings import earnings_lines, own_earnings
from .purse import deposit, stake, withdraw
from .session import ask, open_wallet, say_done, yes_option
from .text import balance_json, balance_lines, entry_json, entry_lines

if TYPE_CHECKING:
    from ...ledger.wallet.history import HistoryEntry
    from ...scheduler.buyer.log.account import Money

HISTORY_PAGE = 10


@click.group()
def wallet() -> None:
    """Show and move funds: balance, deposit, withdraw, stake, send, history."""


@wallet.command()
@click.argument("address", required=False)
@unlisted("--commitment")
@profile_options("requester")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def balance(address: str | None, profile: Profile, as_json: bool) -> None:
    """Show the wallet and escrow balances, locked funds, stake, earnings and total job costs of ADDRESS.

    Without ADDRESS, it shows this identity and first settles its abandoned contracts.
    """
    given = parse_id(address, field="address") if address is not None else None
    pair = profile.identity()[0] if given is None else KeyPair.generate()
    whose = given or pair.node_id

    async def read() -> None:
        from ...protocol.units import NodeId

        async with open_wallet(profile.rpc, profile.program, pair) as opened:
            accounts = await own_accounts(profile, opened.ledger) if given is None else None
            held, purse = await opened.balances(whose)
            bought, jobs = (accounts.still_open, accounts.total) if accounts is not None else ([], None)
            if accounts is None and purse is not None and purse.newest_number:
                contracts = await opened.ledger.contracts(NodeId(whose))
                bought = [one for one in contracts if one.requester == whose and not one.closed]
            node = None
            if as_json and purse is not None:
                from ...node.legacy.wallet import node_json

                node = await node_json(opened.rpc, await opened.ledger.config(), purse, profile.home)
            earnings = await own_earnings(profile.identity()[1], opened, purse) if given is None else None
        if as_json:
            more = {"node": node, "earnings": msgspec.to_builtins(earnings)}
            click.echo(json.dumps(balance_json(whose, held, purse, bought, jobs) | more))
        else:
            lines = balance_lines(whose, held, purse, bought, jobs)
            click.echo("\n".join([*lines, *(earnings_lines(earnings) if earnings is not None else ())]))

    trio.run(read)


@wallet.command()
@click.argument("address")
@click.argument("amount")
@click.option("--sol", is_flag=True, help="Send SOL instead of CYX.")
@profile_options("requester")
@yes_option
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def send(address: str, amount: str, sol: bool, profile: Profile, yes: bool, as_json: bool) -> None:
    """Send AMOUNT CYX (or SOL, with --sol) to ADDRESS. If the recipient has no CYX token account, the sender pays to
    create one."""
    to = parse_id(address, field="address")
    units = parse_sol(amount, field="amount") if sol else parse_cyx(amount, field="amount")
    pair, _ = profile.identity()

    async def work() -> None:
        from ...ledger.wallet.wallet import pay, plan_lamports, plan_tokens

        async with open_wallet(profile.rpc, profile.program, pair) as opened:
            client = opened.rpc
            me = opened.address
            mint = (await opened.ledger.config()).mint
            plan = await (plan_lamports(client, me, to, units) if sol else plan_tokens(client, mint, me, to, units))
            rent = f"; creating its CYX account costs {format_sol(plan.rent)} SOL" if plan.rent else ""
            unseen = " (the chain has never seen this address: check it)" if plan.unseen else ""
            ask(f"send {plan.text} to {base58(to)}{unseen}{rent}?", yes=yes)
            signature = await pay(client, pair, mint, plan, reference=f"cyxnode {os.urandom(8).hex()}")
            facts = await opened.facts(signature)
        amounts = {"lamports" if sol else "micro_cyx": plan.amount, "rent_lamports": plan.rent}
        made = f"\ncreated its CYX account for {format_sol(plan.rent)} SOL" if plan.rent else ""
        say_done(as_json, f"sent {plan.text} to {base58(to)}{made}", {"to": base58(to), **amounts, **facts})

    trio.run(work)


@wallet.command()
@click.argument("address", required=False)
@unlisted("--commitment")
@profile_options("requester")
@click.option(
    "--limit",
    default=HISTORY_PAGE,
    show_default=True,
    type=click.IntRange(1, HISTORY_PAGE_MAX),
    help="Transactions to show.",
)
@click.option("--before", default=None, help="Show only transactions before this signature.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per transaction.")
def history(address: str | None, profile: Profile, limit: int, before: str | None, as_json: bool) -> None:
    """List the latest transactions of ADDRESS (default: this identity), newest first."""
    given = parse_id(address, field="address") if address is not None else None
    pair = profile.identity()[0] if given is None else KeyPair.generate()
    if before is not None:
        _check_signature(before)

    async def read() -> tuple[list[HistoryEntry], Mapping[bytes, Money]]:
        from ...ledger.wallet.history import read_history
        from ...ledger.wallet.movements import ContractHistory

        async with open_wallet(profile.rpc, profile.program, pair) as opened:
            accounts = await own_accounts(profile, opened.ledger) if given is None else None
            past = ContractHistory(opened.rpc, opened.ledger.program)
            config = await opened.ledger.config()
            found = await read_history(past, given or pair.node_id, config, limit=limit, before=before)
            return found, accounts.by_contract if accounts is not None else {}

    entries, jobs = trio.run(read)
    for entry in entries:
        click.echo(json.dumps(entry_json(entry, jobs)) if as_json else "\n".join(entry_lines(entry, jobs)))
    if not as_json:
        if not entries:
            click.echo("no transactions" + (" before that one" if before else ""))
        elif len(entries) == limit:
            click.echo(f"older: --before {entries[-1].signature}", err=True)


def _check_signature(text: str) -> None:
    from solders.signature import Signature

    try:
        Signature.from_string(text)
    except ValueError:
        fix = "copy the whole signature of a transaction"
        raise LocalError(f"{text[:100]!r} is not a signature", field="before", fix=fix) from None


for command in (deposit, withdraw, stake):
    wallet.add_command(command)
