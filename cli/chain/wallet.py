"""The `cyxnode wallet` group, with its commands `balance`, `send` and `history`."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING

import click
import msgspec
import trio

from ...client.profile import Profile
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import LocalError
from ...protocol.units import base58, format_sol, parse_cyx, parse_id, parse_sol
from ..limits import HISTORY_PAGE_MAX
from ..options.settings import profile_options
from .accounts import read_job_accounts
from .earnings import earnings_lines, read_earnings
from .purse import deposit, stake, withdraw
from .session import confirm_or_abort, open_wallet, print_transaction, yes_option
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
@profile_options("requester")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def balance(address: str | None, profile: Profile, as_json: bool) -> None:
    """Show the wallet and escrow balances, locked funds, stake, earnings and total job costs of ADDRESS.

    Without ADDRESS, it shows this identity and first settles its abandoned contracts.
    """
    given_address = parse_id(address, field="address") if address is not None else None
    key_pair = profile.identity()[0] if given_address is None else KeyPair.generate()
    owner = given_address or key_pair.node_id

    async def read() -> None:
        from ...protocol.units import NodeId

        async with open_wallet(profile.rpc, profile.program, key_pair) as session:
            accounts = await read_job_accounts(profile, session.ledger) if given_address is None else None
            holdings, purse = await session.balances(owner)
            open_contracts, jobs = (accounts.still_open, accounts.total) if accounts is not None else ([], None)
            if accounts is None and purse is not None and purse.newest_number:
                contracts = await session.ledger.contracts(NodeId(owner))
                open_contracts = [
                    contract for contract in contracts if contract.requester == owner and not contract.closed
                ]
            earnings = await read_earnings(profile.identity()[1], session, purse) if given_address is None else None
        if as_json:
            extra_fields = {"earnings": msgspec.to_builtins(earnings)}
            click.echo(json.dumps(balance_json(owner, holdings, purse, open_contracts, jobs) | extra_fields))
        else:
            lines = balance_lines(owner, holdings, purse, open_contracts, jobs)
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
    recipient = parse_id(address, field="address")
    units = parse_sol(amount, field="amount") if sol else parse_cyx(amount, field="amount")
    key_pair, _ = profile.identity()

    async def transfer() -> None:
        from ...ledger.wallet.wallet import pay, plan_lamports, plan_tokens

        async with open_wallet(profile.rpc, profile.program, key_pair) as session:
            client = session.rpc
            sender = session.address
            mint = (await session.ledger.config()).mint
            plan = await (
                plan_lamports(client, sender, recipient, units)
                if sol
                else plan_tokens(client, mint, sender, recipient, units)
            )
            rent = f"; creating its CYX account costs {format_sol(plan.rent)} SOL" if plan.rent else ""
            unseen_note = " (the chain has never seen this address: check it)" if plan.unseen else ""
            confirm_or_abort(f"send {plan.text} to {base58(recipient)}{unseen_note}{rent}?", yes=yes)
            signature = await pay(client, key_pair, mint, plan, reference=f"cyxnode {os.urandom(8).hex()}")
            summary = await session.transaction_summary(signature)
        amounts = {"lamports" if sol else "micro_cyx": plan.amount, "rent_lamports": plan.rent}
        account_note = f"\ncreated its CYX account for {format_sol(plan.rent)} SOL" if plan.rent else ""
        print_transaction(
            as_json,
            f"sent {plan.text} to {base58(recipient)}{account_note}",
            {"to": base58(recipient), **amounts, **summary},
        )

    trio.run(transfer)


@wallet.command()
@click.argument("address", required=False)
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
    given_address = parse_id(address, field="address") if address is not None else None
    key_pair = profile.identity()[0] if given_address is None else KeyPair.generate()
    if before is not None:
        _check_signature(before)

    async def read() -> tuple[list[HistoryEntry], Mapping[bytes, Money]]:
        from ...ledger.wallet.history import read_history
        from ...ledger.wallet.movements import ContractHistory

        async with open_wallet(profile.rpc, profile.program, key_pair) as session:
            accounts = await read_job_accounts(profile, session.ledger) if given_address is None else None
            contract_history = ContractHistory(session.rpc, session.ledger.program)
            config = await session.ledger.config()
            page = await read_history(
                contract_history, given_address or key_pair.node_id, config, limit=limit, before=before
            )
            return page, accounts.by_contract if accounts is not None else {}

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
