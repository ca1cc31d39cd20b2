"""What the money commands share: the wallet that a command speaks for, and the question before money moves."""

from __future__ import annotations

import json
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import click

from ...client.profile import program_id
from ...protocol.envelope.identity import KeyPair
from ...protocol.units import base58, format_cyx, format_sol
from ..options.paying import send_policy
from ..options.settings import Command

if TYPE_CHECKING:
    from ...ledger.client.json_rpc import JsonRpc
    from ...ledger.client.ledger import LedgerClient


@dataclass(frozen=True, slots=True)
class Wallet:
    """A key, and the chain through which it acts."""

    key: KeyPair
    rpc: JsonRpc
    ledger: LedgerClient

    @property
    def address(self) -> bytes:
        """Of the key."""
        return self.key.node_id

    async def facts(self, signature: str) -> dict[str, Any]:
        """What a transaction cost, when the server says so, and what is left."""
        from ...ledger.client.past_transaction import read_transaction

        past, balance = await read_transaction(self.rpc, signature), await self.ledger.wallet(self.address)
        return {
            "signature": signature,
            "fee_lamports": past.fee if past else None,
            "balance_micro_cyx": balance.micro_cyx,
            "balance_lamports": balance.lamports,
        }


@asynccontextmanager
async def open_wallet(rpc: str, program: str | None, key: KeyPair) -> AsyncIterator[Wallet]:
    """Connections close with the context; `program` in base58, that of the local chain when None."""
    from ...ledger.client.http import open_http_rpc
    from ...ledger.client.ledger import LedgerClient

    async with open_http_rpc(rpc, send_policy()) as client:
        yield Wallet(key, client, LedgerClient(client, key, program_id(program)))


def yes_option(command: Command) -> Command:
    """--yes"""
    return click.option("--yes", is_flag=True, help="Do not ask. Nothing is asked without a terminal either.")(command)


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
    click.echo(f"balance    {format_cyx(facts['balance_micro_cyx'])} CYX, {format_sol(facts['balance_lamports'])} SOL")


def named(address: bytes, own: bytes) -> str:
    """An address, or 'this wallet'."""
    return "this wallet" if address == own else base58(address)
