"""The lines that a running node prints about its money: what it earned, and why it has no work."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

import trio

from ..common.text import plain
from ..protocol.units import format_cyx

if TYPE_CHECKING:
    from ..dashboard.node import NodeObserver
    from ..dashboard.status import Earnings

IDLE_REPORT_S = 120.0  # without work, until it says why, and then between its looks for a new reason


async def report_earnings(observer: NodeObserver, say: Callable[[str], None]) -> None:
    """Until cancelled. The first line also covers what arrived while the node was down."""
    known = observer.earnings
    reasons = set[str]()
    due_s = trio.current_time() + IDLE_REPORT_S
    while True:
        await observer.synced.wait()
        before = known
        known = observer.earnings
        lines = list(earnings_lines(before, known)) if before is not None and known is not None else []
        if lines or observer.node.bidder.busy or observer.node.worker.runs:  # a claim holds no slot
            reasons = set()
        elif trio.current_time() >= due_s:
            await observer.read_jurors()
            findings = observer.findings(await observer.slots())
            lines = [f"no work: {one.text} {one.fix}".strip() for one in findings if one.code not in reasons]
            reasons = {one.code for one in findings}
        else:
            continue
        due_s = trio.current_time() + IDLE_REPORT_S
        for line in lines:
            say(plain(line))


def earnings_lines(before: Earnings, now: Earnings) -> Iterator[str]:
    """What the record has gained between two readings."""
    old = before.lifetime
    new = now.lifetime
    gains = {
        "working": new.work_micro_cyx - old.work_micro_cyx,
        "serving tokens": new.inference_micro_cyx - old.inference_micro_cyx,
        "judging": new.judging_micro_cyx - old.judging_micro_cyx,
    }
    if parts := [f"{format_cyx(amount)} CYX by {how}" for how, amount in gains.items() if amount > 0]:
        sums = f"{format_cyx(now.today.earned_micro_cyx)} CYX today, {format_cyx(new.earned_micro_cyx)} in total"
        yield f"earned {', '.join(parts)}; {sums}"
    if (lost := new.lost_micro_cyx - old.lost_micro_cyx) > 0:
        yield f"lost {format_cyx(lost)} CYX of the stake; see `cyxnode wallet history`"
