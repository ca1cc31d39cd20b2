"""The `cyxnode wallet` group, with its commands `balance`, `send` and `history`."""

from __future__ import annotations

import json
import os
from functools import partial

import click
import msgspec
import trio

from ...client.profile import Profile
from ...common.text import plain
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import LocalError
from ...protocol.units import NodeId, base58, format_sol, parse_cyx, parse_id, parse_sol
from ..limits import HISTORY_PAGE_MAX, HISTORY_SEARCH_S
from ..options.settings import profile_options
from .accounts import read_job_accounts
from .earnings import earnings_lines, read_earnings
from .identities import acting_profile, check_funds, listed_profiles
from .purse import deposit, stake, withdraw
from .session import confirm_or_abort, open_wallet, print_transaction, yes_option
from .text import balance_json, balance_lines, entry_json, history_lines

HISTORY_PAGE = 10


@click.group()
def wallet() -> None:
    """Show and move funds: balance, deposit, withdraw, stake, send, history.

    In a home with only one key, these commands use it. Otherwise they act as the buyer and `stake` as the node, unless
    you give --name.
    """


@wallet.command()
@click.argument("address", required=False)
@profile_options("requester")
@click.option(
    "--json", "as_json", is_flag=True, help="Print one JSON object, for the identity that the other commands use."
)
def balance(address: str | None, profile: Profile, as_json: bool) -> None:
    """Show the balances, stake, earnings and job costs of each of this home's keys, or those of ADDRESS.

    A buyer's abandoned contracts are closed first.
    """
    if address is not None:
        owner = NodeId(parse_id(address, field="address"))
        click.echo(trio.run(_balance_text, profile, owner, as_json))
        return
    profiles = [acting_profile(profile)] if as_json else listed_profiles(profile)
    for index, listed in enumerate(profiles):
        text = trio.run(_balance_text, listed, None, as_json)
        if not as_json and listed.key is None:
            text = "\n" * bool(index) + f"{'identity':12} {plain(listed.name)}\n{text}"
        click.echo(text)


async def _balance_text(profile: Profile, other_owner: NodeId | None, as_json: bool) -> str:
    """Describe the funds of an identity, or of `other_owner`, for which only the chain is read."""
    is_own = other_owner is None
    key_pair = profile.identity()[0] if is_own else KeyPair.generate()
    owner = other_owner or key_pair.node_id
    async with open_wallet(profile.rpc, profile.program, key_pair) as session:
        accounts = await read_job_accounts(profile, session.ledger) if is_own else None
        holdings, purse = await session.balances(owner)
        open_contracts, jobs = (accounts.still_open, accounts.total) if accounts is not None else ([], None)
        if accounts is None and purse is not None and purse.newest_number:
            contracts = await session.ledger.contracts(owner)
            open_contracts = [contract for contract in contracts if contract.requester == owner and not contract.closed]
        earnings = await read_earnings(profile.identity()[1], session, purse) if is_own else None
    if as_json:
        fields = balance_json(owner, holdings, purse, open_contracts, jobs)
        return json.dumps(fields | {"earnings": msgspec.to_builtins(earnings)})
    lines = balance_lines(owner, holdings, purse, open_contracts, jobs)
    return "\n".join([*lines, *(earnings_lines(earnings) if earnings is not None else ())])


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
    profile = acting_profile(profile)
    key_pair, _ = profile.identity()

    async def transfer() -> None:
        from ...ledger.wallet.wallet import pay, plan_lamports, plan_tokens

        async with open_wallet(profile.rpc, profile.program, key_pair) as session:
            client = session.rpc
            mint = (await session.ledger.config()).mint
            plan_payment = partial(plan_lamports, client) if sol else partial(plan_tokens, client, mint)
            plan = await check_funds(profile, lambda sender: plan_payment(sender, recipient, units))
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
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per transaction, including routine ones.")
def history(address: str | None, profile: Profile, limit: int, before: str | None, as_json: bool) -> None:
    """List the latest payments of ADDRESS (default: this identity), newest first.

    Transactions that moved no money, such as a juror's check-ins, are summed up in one line.
    """
    given_address = parse_id(address, field="address") if address is not None else None
    profile = acting_profile(profile)
    key_pair = profile.identity()[0] if given_address is None else KeyPair.generate()
    owner = given_address or key_pair.node_id
    if before is not None:
        _check_signature(before)

    async def read() -> None:
        from ...ledger.wallet.history import read_history, read_payments
        from ...ledger.wallet.movements import ContractHistory

        async with open_wallet(profile.rpc, profile.program, key_pair) as session:
            accounts = await read_job_accounts(profile, session.ledger) if given_address is None else None
            jobs = accounts.by_contract if accounts is not None else {}
            contracts = ContractHistory(session.rpc, session.ledger.program)
            config = await session.ledger.config()
            if as_json:
                for entry in await read_history(contracts, owner, config, limit=limit, before=before):
                    click.echo(json.dumps(entry_json(entry, jobs)))
                return
            entries, has_older = await read_payments(
                contracts, owner, config, limit=limit, before=before, within_s=HISTORY_SEARCH_S
            )
        click.echo("\n".join(history_lines(entries, jobs)) or "no transactions" + " before that one" * bool(before))
        if has_older:
            click.echo(f"older: --before {entries[-1].signature}", err=True)

    trio.run(read)


def _check_signature(text: str) -> None:
    from solders.signature import Signature

    try:
        Signature.from_string(text)
    except ValueError:
        fix = "copy the whole signature of a transaction"
        raise LocalError(f"{text[:100]!r} is not a signature", field="before", fix=fix) from None


for command in (deposit, withdraw, stake):
    wallet.add_command(command)
