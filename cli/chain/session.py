"""What the money commands share: the wallet that a command speaks for, and the question before money moves."""

from __future__ import annotations

import json
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import click
import trio

from ...client.profile import program_id
from ...protocol.contract.accounts import Purse
from ...protocol.contract.accounts import Wallet as Holdings
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError, TransactionUnknown
from ...protocol.units import NodeId, base58, format_cyx, format_sol
from ..options.paying import send_policy
from ..options.settings import Command

if TYPE_CHECKING:
    from ...ledger.client.json_rpc import JsonRpc
    from ...ledger.client.ledger import LedgerClient
    from ...ledger.client.rpc import Rpc


@dataclass(frozen=True, slots=True)
class WalletSession:
    """A key, and the chain through which it acts."""

    key: KeyPair
    rpc: JsonRpc
    ledger: LedgerClient

    @property
    def address(self) -> bytes:
        """Of the key."""
        return self.key.node_id

    async def balances(self, owner: bytes) -> tuple[Holdings, Purse | None]:
        """What a wallet and its purse hold, at --commitment. Says so when more is confirmed than finalized."""
        ledger = self.ledger
        confirmed = await ledger.wallet(owner), await ledger.purse(NodeId(owner))
        if self.rpc.policy.commitment != "finalized":
            return confirmed
        final = await ledger.wallet(owner, finalized=True), await ledger.purse(NodeId(owner), finalized=True)
        if final != confirmed:
            click.echo("newer transactions are not final yet; --commitment confirmed shows them", err=True)
        return final

    async def facts(self, signature: str) -> dict[str, Any]:
        """What a confirmed transaction cost and what is left, once it is as final as --commitment asks. The payment is
        made, so what the server does not tell is None and no error."""
        await wait_for_finality(self.rpc, signature)
        facts = {"signature": signature, "fee_lamports": None, "balance_micro_cyx": None, "balance_lamports": None}
        known: dict[str, Any] = {}
        with suppress(CyxError):
            balance = await self.ledger.wallet(self.address)
            known = {"balance_micro_cyx": balance.micro_cyx, "balance_lamports": balance.lamports}
            known["fee_lamports"] = await self.ledger.fee(signature)
        return facts | known


async def wait_for_finality(rpc: Rpc, signature: str = "") -> None:
    """With --commitment finalized: wait for a transaction, or for all that the command did, and say so."""
    from ...ledger.client.finality import wait_until_final

    text = f"{signature and signature + ' is '}confirmed, not final yet: waiting for finality"
    await wait_until_final(rpc, signature, waiting=lambda: click.echo(text, err=True))


@asynccontextmanager
async def open_wallet(rpc: str, program: str | None, key: KeyPair) -> AsyncIterator[WalletSession]:
    """Connections close with the context; `program` in base58, that of the local chain when None."""
    from ...ledger.client.http import open_http_rpc
    from ...ledger.client.ledger import LedgerClient
    from ...ledger.client.sender import signature_of

    async with open_http_rpc(rpc, send_policy()) as client:
        try:
            yield WalletSession(key, client, LedgerClient(client, key, program_id(program)))
        except (KeyboardInterrupt, trio.Cancelled):
            if client.last_sent:
                click.echo(f"\n{TransactionUnknown(signature_of(client.last_sent), 'interrupted')}", err=True)
            raise


def yes_option(command: Command) -> Command:
    """--yes"""
    return click.option(
        "--yes", is_flag=True, help="Do not ask for confirmation. Without a terminal, the command never asks."
    )(command)


def on_terminal() -> bool:
    """Whether somebody is there to be asked."""
    return sys.stdin is not None and sys.stdin.isatty()


def ask(question: str, *, yes: bool) -> None:
    """Ask before money moves, on a terminal only; a no ends the command."""
    if yes or not on_terminal():
        return
    if not click.confirm(question, err=True):
        click.echo("nothing was sent", err=True)
        raise click.Abort


def say_done(as_json: bool, text: str, facts: dict[str, Any]) -> None:
    """The end of a command that sent a transaction: what was done, its signature, its fee and the new balance."""
    if as_json:
        click.echo(json.dumps(facts))
        return
    fee = facts["fee_lamports"]
    click.echo(text)
    click.echo(f"signature  {facts['signature']}")
    click.echo(f"fee        {format_sol(fee) + ' SOL' if fee is not None else 'not known yet'}")
    tokens = facts["balance_micro_cyx"]
    lamports = facts["balance_lamports"]
    balance = "not known yet" if tokens is None else f"{format_cyx(tokens)} CYX, {format_sol(lamports)} SOL"
    click.echo(f"balance    {balance}")


def named(address: bytes, own: bytes) -> str:
    """An address, or 'this wallet'."""
    return "this wallet" if address == own else base58(address)
