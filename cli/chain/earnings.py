"""Reads and formats a node's earnings for `cyxnode wallet balance`."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click
import trio

from ...common.text import plain
from ...protocol.contract.accounts import Purse
from ...protocol.errors import CyxError
from ...protocol.units import NodeId, format_cyx, format_sol

if TYPE_CHECKING:
    from ...node.status.status import Earnings
    from .session import WalletSession


async def read_earnings(folder: Path, wallet: WalletSession, purse: Purse | None) -> Earnings | None:
    """Update the node's earnings record from the chain, and return its totals.

    Returns None if the key has never run a node. A failure prints a warning and also returns None.
    """
    from ...node.status.earnings import EarningsSync, now_ms, run_in_thread
    from ...node.status.limits import CHAIN_TIMEOUT_S
    from ...node.status.record import EarningsRecord

    record = EarningsRecord(folder)
    sync = EarningsSync(record, wallet.ledger, wallet.rpc, NodeId(wallet.address))
    try:
        latest = await run_in_thread(record.latest)
        if purse is None or not (purse.stake or purse.done or (latest is not None and latest.state.is_node)):
            return None
        await run_in_thread(record.update, await sync.account(), now_ms(), is_node=True)
        with trio.move_on_after(CHAIN_TIMEOUT_S):
            await sync.update()
        return await sync.earnings()
    except CyxError as error:
        click.echo(f"the node's earnings could not be read: {plain(str(error))}", err=True)
        return None


def earnings_lines(earnings: Earnings) -> list[str]:
    totals = earnings.lifetime
    today = format_cyx(earnings.today.earned_micro_cyx)
    parts = {
        "work": totals.work_micro_cyx + totals.undated_micro_cyx,
        "inference": totals.inference_micro_cyx,
        "judging": totals.judging_micro_cyx,
    }
    sources = ", ".join(f"{name} {format_cyx(amount)}" for name, amount in parts.items())
    rows = [
        ("earned", f"{format_cyx(totals.earned_micro_cyx)} CYX ({sources}), {today} CYX today"),
        ("lost", f"{format_cyx(totals.lost_micro_cyx)} CYX of the stake" if totals.lost_micro_cyx else ""),
        (
            "fees paid",
            f"{format_sol(totals.fee_lamports)} SOL; buyers refunded {format_sol(totals.refund_lamports)} SOL",
        ),
        ("note", earnings.caveat),
    ]
    return [f"{name:12} {value}" for name, value in rows if value]
