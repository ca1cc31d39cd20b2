"""What the demo shows when its job has ended: who paid, who was paid, and what was verified."""

from __future__ import annotations

from typing import Any

import trio

from ...client.local.network import RATES, DemoNetwork
from ...common.text import unmarked
from ...protocol.units import format_cyx, parse_cyx


def rate_of(name: str) -> int:
    """What a node of the demo asks for a second, in micro-CYX."""
    return parse_cyx(RATES[(int(name.removeprefix("node")) - 1) % len(RATES)], field="rate")


def show_balances(
    console: Any, before: dict[str, dict[str, int]], after: dict[str, dict[str, int]], timeline_ms: dict[str, int]
) -> None:
    """Who paid and who was paid, and whether that was worth its time by the node's own price."""
    from rich.table import Table

    parts = {"working": ("awarded", "claimed"), "verifying": ("claimed", "carried")}
    took_s = {
        what: (timeline_ms[end] - timeline_ms[start]) / 1_000
        for what, (start, end) in parts.items()
        if start in timeline_ms and end in timeline_ms
    }
    gained = []
    table = Table(title="wallet and escrow balances (CYX)", title_justify="left", box=None, padding=(0, 2))
    for heading in ("", "before", "after", "change", "for"):
        table.add_column(heading, justify="left" if heading in ("", "for") else "right")
    for name, was in before.items():
        now = after[name]
        change = now["micro_cyx"] - was["micro_cyx"]
        what = "working" if now["earned_micro_cyx"] > was["earned_micro_cyx"] else "verifying"
        why = "the job" if change < 0 else "protocol fee" if change else ""
        if name.startswith("node") and change > 0:
            paid_s = change / rate_of(name)
            spent_s = took_s.get(what, 0.0)
            gained.append(paid_s > spent_s)
            why = f"{what} {spent_s:.1f} s, paid {paid_s:.1f} s"
        table.add_row(
            name,
            format_cyx(was["micro_cyx"]),
            format_cyx(now["micro_cyx"]),
            f"{'+' if change > 0 else ''}{format_cyx(change)}" if change else "",
            why,
        )
    console.print(table)
    if gained and all(gained):
        console.print("each node was paid for more of its time than it spent")


def show_checks(console: Any, receipt: dict[str, Any]) -> None:
    """What of a receipt was verified, as `cyxnode receipt verify` does."""
    from ...protocol.evidence.receipt import verify_receipt

    for line in verify_receipt(receipt):
        console.print("[green]ok[/] ", unmarked(line), highlight=False, soft_wrap=True)


async def stay(console: Any, network: DemoNetwork, command: str) -> None:
    """Until Ctrl-C. `command` is what to try first in another terminal."""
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
