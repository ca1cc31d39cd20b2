"""Shared parts of the commands that move money: the chain connection, the confirmation prompt and the summary."""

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
from ...client.world import SystemRandomness
from ...protocol.contract.accounts import Purse, Wallet
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import CyxError, TransactionUnknown
from ...protocol.units import NodeId, format_cyx, format_sol
from ..options.paying import send_policy

if TYPE_CHECKING:
    from ...ledger.client.json_rpc import JsonRpc
    from ...ledger.client.ledger import LedgerClient
    from ...ledger.client.rpc import Rpc


@dataclass(frozen=True, slots=True)
class WalletSession:
    """A key pair together with its connection to the chain."""

    key: KeyPair
    rpc: JsonRpc
    ledger: LedgerClient

    @property
    def address(self) -> bytes:
        """The public key, which is also the Solana address."""
        return self.key.node_id

    async def balances(self, owner: bytes) -> tuple[Wallet, Purse | None]:
        """Return the wallet and escrow account of `owner` at the level of --commitment.

        Prints a note if confirmed transactions are missing from the result because they are not final yet.
        """
        ledger = self.ledger
        confirmed = await ledger.wallet(owner), await ledger.purse(NodeId(owner))
        if self.rpc.policy.commitment != "finalized":
            return confirmed
        final = await ledger.wallet(owner, finalized=True), await ledger.purse(NodeId(owner), finalized=True)
        if final != confirmed:
            click.echo("newer transactions are not final yet; --commitment confirmed shows them", err=True)
        return final

    async def transaction_summary(self, signature: str) -> dict[str, Any]:
        """Wait until a transaction reaches --commitment, then return its fee and the new balances.

        The payment has already been made, so a value that the RPC server does not provide is None instead of an error.
        """
        await wait_for_finality(self.rpc, signature)
        summary = {"signature": signature, "fee_lamports": None, "balance_micro_cyx": None, "balance_lamports": None}
        values: dict[str, Any] = {}
        with suppress(CyxError):
            balance = await self.ledger.wallet(self.address)
            values = {"balance_micro_cyx": balance.micro_cyx, "balance_lamports": balance.lamports}
            values["fee_lamports"] = await self.ledger.fee(signature)
        return summary | values


async def wait_for_finality(rpc: Rpc, signature: str = "") -> None:
    """Wait until the transaction `signature` is final, if `--commitment finalized` was given.

    Without a signature, wait for everything that the command has sent. Prints a note if it has to wait.
    """
    from ...ledger.client.finality import wait_until_final

    text = f"{signature and signature + ' is '}confirmed, not final yet: waiting for finality"
    await wait_until_final(rpc, signature, waiting=lambda: click.echo(text, err=True))


@asynccontextmanager
async def open_wallet(rpc: str, program: str | None, key: KeyPair) -> AsyncIterator[WalletSession]:
    """Connect to the chain as `key` for the duration of the context.

    `program` is the Solana program's address in base58, or None for that of the local chain.
    """
    from ...ledger.client.http import open_http_rpc
    from ...ledger.client.ledger import LedgerClient
    from ...ledger.client.sender import signature_of

    async with open_http_rpc(rpc, send_policy()) as client:
        try:
            yield WalletSession(key, client, LedgerClient(client, key, program_id(program), SystemRandomness()))
        except (KeyboardInterrupt, trio.Cancelled):
            if client.last_sent:
                click.echo(f"\n{TransactionUnknown(signature_of(client.last_sent), 'interrupted')}", err=True)
            raise


yes_option = click.option(
    "--yes", is_flag=True, help="Do not ask for confirmation. Without a terminal, the command never asks."
)


def on_terminal() -> bool:
    """Return whether standard input is a terminal, so that the user can be prompted."""
    return sys.stdin is not None and sys.stdin.isatty()


def confirm_or_abort(question: str, *, yes: bool) -> None:
    """Ask for confirmation on a terminal, unless `yes` is set. Raises click.Abort if the user declines."""
    if yes or not on_terminal():
        return
    if not click.confirm(question, err=True):
        click.echo("nothing was sent", err=True)
        raise click.Abort


def print_transaction(as_json: bool, text: str, summary: dict[str, Any]) -> None:
    """Print the outcome of a transaction: `text`, the signature, the fee and the new balance."""
    if as_json:
        click.echo(json.dumps(summary))
        return
    fee = summary["fee_lamports"]
    click.echo(text)
    click.echo(f"signature  {summary['signature']}")
    click.echo(f"fee        {format_sol(fee) + ' SOL' if fee is not None else 'not known yet'}")
    tokens = summary["balance_micro_cyx"]
    lamports = summary["balance_lamports"]
    balance = "not known yet" if tokens is None else f"{format_cyx(tokens)} CYX, {format_sol(lamports)} SOL"
    click.echo(f"balance    {balance}")
