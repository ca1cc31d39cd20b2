"""How long a job waits for a bid, given why nodes have declined it. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from ...protocol.limits.trade import DECLINED_AFTER_S, DECLINED_FOR_NOW_AFTER_S, UNSOLD_AFTER_S
from ...protocol.messages.trade import NoBid, Reason
from ...protocol.units import NodeId

QUEUEING = frozenset({Reason.BUSY, Reason.DRAINING})
CHANGING = frozenset({Reason.STAKE, Reason.PURSE, Reason.ROLL, Reason.CHAIN})
HINTS_SHOWN_MAX = 2


def patience_s(declines: Mapping[NodeId, NoBid], asked: frozenset[NodeId]) -> float:
    """`asked` are the registered nodes that the first announce asks. Keys cost nothing, so only those nodes can shorten
    the wait; anyone can keep it at its full length."""
    reasons, answered = {said.reason for said in declines.values()}, len(asked & declines.keys())
    if not answered or reasons & QUEUEING:
        return UNSOLD_AFTER_S
    return DECLINED_FOR_NOW_AFTER_S if reasons & CHANGING or 2 * answered < len(asked) else DECLINED_AFTER_S


def hints(declines: Mapping[NodeId, NoBid]) -> list[str]:
    """One node's words for each of the most frequent reasons."""
    example = {said.reason: said.hint for said in declines.values() if said.hint}
    counted = Counter(said.reason for said in declines.values() if said.hint)
    return [f"{Reason(reason).name}: {example[reason]}" for reason, _ in counted.most_common(HINTS_SHOWN_MAX)]
