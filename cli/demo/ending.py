"""Prints the demo's final report: who paid, who was paid, and what was verified."""

from __future__ import annotations

from typing import Any

import trio

from ...client.local.network import RATES, DemoNetwork
from ...common.text import unmarked
from ...protocol.units import format_cyx, parse_cyx


def rate_of(name: str) -> int:
    """Return the price of the demo's node `name`, in micro-CYX per second."""
    return parse_cyx(RATES[(int(name.removeprefix("node")) - 1) % len(RATES)], field="rate")


def show_balances(
    console: Any, before: dict[str, dict[str, int]], after: dict[str, dict[str, int]], timeline_ms: dict[str, int]
) -> None:
    """Print each participant's change in balance, and compare each node's pay with the time that it spent."""
    from rich.table import Table

    phases = {"working": ("awarded", "claimed"), "verifying": ("claimed", "carried")}
    durations_s = {
        activity: (timeline_ms[end] - timeline_ms[start]) / 1_000
        for activity, (start, end) in phases.items()
        if start in timeline_ms and end in timeline_ms
    }
    profitable = []
    table = Table(title="wallet and escrow balances (CYX)", title_justify="left", box=None, padding=(0, 2))
    for heading in ("", "before", "after", "change", "for"):
        table.add_column(heading, justify="left" if heading in ("", "for") else "right")
    for name, old_balance in before.items():
        new_balance = after[name]
        change = new_balance["micro_cyx"] - old_balance["micro_cyx"]
        activity = "working" if new_balance["earned_micro_cyx"] > old_balance["earned_micro_cyx"] else "verifying"
        reason = ""
        if change:
            reason = "the job" if change < 0 else "protocol fee"
        if name.startswith("node") and change > 0:
            paid_s = change / rate_of(name)
            spent_s = durations_s.get(activity, 0.0)
            profitable.append(paid_s > spent_s)
            reason = f"{activity} {spent_s:.1f} s, paid {paid_s:.1f} s"
        table.add_row(
            name,
            format_cyx(old_balance["micro_cyx"]),
            format_cyx(new_balance["micro_cyx"]),
            f"{'+' if change > 0 else ''}{format_cyx(change)}" if change else "",
            reason,
        )
    console.print(table)
    if profitable and all(profitable):
        console.print("each node was paid for more of its time than it spent")


def show_checks(console: Any, receipt: dict[str, Any]) -> None:
    """Verify a receipt and print each check, as `cyxnode receipt verify` does."""
    from ...protocol.evidence.receipt import verify_receipt

    for line in verify_receipt(receipt):
        console.print("[green]ok[/] ", unmarked(line), highlight=False, soft_wrap=True)


async def keep_running(console: Any, network: DemoNetwork, command: str) -> None:
    """Print how to use the network, with `command` as the first suggestion, and wait for Ctrl-C."""
    console.print(
        (
            "\n"
            "The network runs until Ctrl-C. Results are kept; keys and test funds are deleted. In another "
            "terminal:\n"
            f"  export CYXNODE_HOME={network.home} CYXNODE_RPC={network.rpc}\n"
            f"  {command}\n"
            "  cyxnode run --name one-more --min-jurors 3 --faucet\n"
            "  cyxnode chain info"
        ),
        highlight=False,
        soft_wrap=True,
    )
    await trio.sleep_forever()
