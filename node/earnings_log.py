"""Reports what a running node has earned or lost, and why it has no work."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

import trio

from ..client.network.display import Display
from ..common.text import plain
from ..protocol.units import format_cyx
from .status.diagnosis import OtherJurors, missing_jurors
from .status.node import NodeObserver, registered_jurors

if TYPE_CHECKING:
    from ..scheduler.node import Node
    from .status.status import Earnings

JURORS_POLL_S = 10.0
IDLE_REPORT_S = 120.0
"""How long a node is idle before it reports why, and how often it then checks for new reasons."""


async def report_earnings(observer: NodeObserver, notify: Callable[[str], None]) -> None:
    """Report changes in earnings and reasons for idleness until cancelled.

    The first report includes the payments that arrived while the node was offline.
    """
    current = observer.earnings
    reasons = set[str]()
    due_s = trio.current_time() + IDLE_REPORT_S
    while True:
        await observer.synced.wait()
        previous = current
        current = observer.earnings
        lines = list(earnings_lines(previous, current)) if previous is not None and current is not None else []
        # A contract that waits for its jurors occupies no slot, but still counts as work.
        if lines or observer.node.leaser.busy or observer.node.worker.runs:
            reasons = set()
            if lines and not Display(observer.node.party.wire.policy).shows_prices:
                lines = []
        elif trio.current_time() >= due_s:
            await observer.read_jurors()
            findings = observer.findings(await observer.slots())
            lines = [
                f"no work: {finding.text} {finding.fix}".strip() for finding in findings if finding.code not in reasons
            ]
            reasons = {finding.code for finding in findings}
            if "jurors" in reasons:
                observer.shortage_reported.set()
        else:
            continue
        due_s = trio.current_time() + IDLE_REPORT_S
        for line in lines:
            notify(plain(line))


async def report_enough_jurors(observer: NodeObserver, notify: Callable[[str], None]) -> None:
    """Retract each warning that no job can be sold once enough jurors are online, until cancelled."""
    while True:
        await observer.shortage_reported.wait()
        await trio.sleep(JURORS_POLL_S)
        if await _has_enough_jurors(observer.node):
            observer.shortage_reported = trio.Event()
            notify("Jobs can be sold now: enough other nodes are online as jurors.")


async def _has_enough_jurors(node: Node) -> bool:
    min_jurors = node.settings.judges_least
    if node.presence.cell.shards == 1 and len(node.presence.alive()) < min_jurors:
        return False  # The chain need not be asked.
    jurors = await registered_jurors(node) or ()
    online_count = sum(node.quoter.is_live(juror, 0) for juror in jurors)
    return missing_jurors(OtherJurors(len(jurors), online_count), min_jurors) is None


def earnings_lines(previous: Earnings, current: Earnings) -> Iterator[str]:
    """Yield lines for the gains and losses between two readings of the earnings record."""
    old = previous.lifetime
    new = current.lifetime
    gains = {
        "working": new.work_micro_cyx - old.work_micro_cyx,
        "serving tokens": new.inference_micro_cyx - old.inference_micro_cyx,
        "judging": new.judging_micro_cyx - old.judging_micro_cyx,
    }
    if parts := [f"{format_cyx(amount)} CYX by {activity}" for activity, amount in gains.items() if amount > 0]:
        totals = f"{format_cyx(current.today.earned_micro_cyx)} CYX today, {format_cyx(new.earned_micro_cyx)} in total"
        yield f"earned {', '.join(parts)}; {totals}"
    if (lost := new.lost_micro_cyx - old.lost_micro_cyx) > 0:
        yield f"lost {format_cyx(lost)} CYX of the stake; see `cyxnode wallet history`"
