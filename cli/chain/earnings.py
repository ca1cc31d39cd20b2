"""What `wallet balance` shows of a node's earnings record."""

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
    from ...dashboard.status import Earnings
    from .session import WalletSession


async def own_earnings(folder: Path, wallet: WalletSession, purse: Purse | None) -> Earnings | None:
    """Updates the record and reads it. None for a key that never was a node, or if that fails, which standard error
    then says."""
    from ...dashboard.earnings import EarningsSync, blocking, now_ms
    from ...dashboard.limits import CHAIN_TIMEOUT_S
    from ...dashboard.record import EarningsRecord

    record = EarningsRecord(folder)
    sync = EarningsSync(record, wallet.ledger, wallet.rpc, NodeId(wallet.address))
    try:
        known = await blocking(record.latest)
        if purse is None or not (purse.stake or purse.done or (known is not None and known.state.is_node)):
            return None
        await blocking(record.update, await sync.account(), now_ms(), is_node=True)
        with trio.move_on_after(CHAIN_TIMEOUT_S):
            await sync.update()
        return await sync.earnings()
    except CyxError as error:
        click.echo(f"its earnings could not be read: {plain(str(error))}", err=True)
        return None


def earnings_lines(earnings: Earnings) -> list[str]:
    sums = earnings.lifetime
    today = format_cyx(earnings.today.earned_micro_cyx)
    parts = {
        "work": sums.work_micro_cyx + sums.undated_micro_cyx,
        "inference": sums.inference_micro_cyx,
        "judging": sums.judging_micro_cyx,
    }
    sources = ", ".join(f"{name} {format_cyx(amount)}" for name, amount in parts.items())
    rows = [
        ("earned", f"{format_cyx(sums.earned_micro_cyx)} CYX ({sources}), {today} CYX today"),
        ("lost", f"{format_cyx(sums.slashed_micro_cyx)} CYX of the stake" if sums.slashed_micro_cyx else ""),
        ("fees paid", f"{format_sol(sums.fee_lamports)} SOL; buyers refunded {format_sol(sums.refund_lamports)} SOL"),
        ("note", earnings.caveat),
    ]
    return [f"{name:12} {value}" for name, value in rows if value]
