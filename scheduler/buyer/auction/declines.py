"""How long a job waits for a bid, given why nodes have declined it, and what its buyer is told. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from ....protocol.causes import shortened
from ....protocol.limits.shared import TEXT_MAX_CHARS
from ....protocol.limits.trade import DECLINED_AFTER_S, DECLINED_FOR_NOW_AFTER_S, UNSOLD_AFTER_S
from ....protocol.messages.trade import NoBid, Reason
from ....protocol.units import NodeId
from ...contract.decline_text import PASSED_OVER, DeclineText, counted, decline_text

QUEUEING = frozenset({Reason.BUSY, Reason.DRAINING})
CHANGING = frozenset({Reason.STAKE, Reason.PURSE, Reason.ROLL, Reason.CHAIN})
HINTS_SHOWN_MAX = 2
HINT_LEAST_CHARS = 40


def patience_s(declines: Mapping[NodeId, NoBid], asked: frozenset[NodeId]) -> float:
    """`asked` are the registered nodes that the first announce asks. Keys cost nothing, so only those nodes can shorten
    the wait; anyone can keep it at its full length."""
    reasons = {said.reason for said in declines.values()}
    answered = len(asked & declines.keys())
    if not answered or reasons & QUEUEING:
        return UNSOLD_AFTER_S
    return DECLINED_FOR_NOW_AFTER_S if reasons & CHANGING or 2 * answered < len(asked) else DECLINED_AFTER_S


def why_unsold(why: str, reasons: Mapping[NodeId, str], declines: Mapping[NodeId, NoBid], *, cancelled: bool) -> str:
    """`why`, with the nodes counted by cause, one node's words for the most frequent causes, and a fix.
    `reasons` are names of a Reason, PASSED_OVER, or words that can follow a count."""
    counts = Counter[str]()
    examples = dict[str, tuple[DeclineText, str]]()
    for node, reason in reasons.items():
        label = reason
        if reason in Reason.__members__ or reason == PASSED_OVER:
            hint = declines[node].hint if node in declines else ""
            label = (text := decline_text(reason, hint)).label
            if hint or label not in examples:
                examples[label] = text, hint
        counts[label] += 1
    summary = ", ".join(counted(count, label) for label, count in counts.most_common())
    head = f"{why} ({summary})" if summary else why
    if cancelled:
        return head
    frequent = [examples[label] for label, _ in counts.most_common() if label in examples]
    hints = [*dict.fromkeys(hint for _, hint in frequent if hint and hint not in why)][:HINTS_SHOWN_MAX]
    fix = frequent[0][0].buyer if frequent else "see who is online with `cyxnode network status`"
    tail = f" (fix: {fix})"
    room = TEXT_MAX_CHARS - len(head) - len(tail) - 2  # a job's log holds no more
    if len("; ".join(hints)) > room:
        hints = [shortened(hints[0], room)] if hints and room >= HINT_LEAST_CHARS else []
    return f"{head}: {'; '.join(hints)}{tail}" if hints else head + tail
