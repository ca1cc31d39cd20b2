"""Pure rules for how long a declined job keeps waiting for a bid, and for the message that explains its failure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from ....protocol.causes import shortened
from ....protocol.errors import with_fix
from ....protocol.limits.shared import TEXT_MAX_CHARS
from ....protocol.limits.trade import DECLINED_AFTER_S, DECLINED_FOR_NOW_AFTER_S, UNSOLD_AFTER_S
from ....protocol.messages.trade import BUSY_REASONS, NoBid, Reason
from ....protocol.units import NodeId
from ...contract.decline_text import PASSED_OVER, DeclineText, counted, decline_detail, decline_text

QUEUEING_REASONS = BUSY_REASONS | {Reason.DRAINING}
TEMPORARY_REASONS = frozenset({Reason.STAKE, Reason.PURSE, Reason.ROLL, Reason.CHAIN})
HINTS_SHOWN_MAX = 2
HINT_MIN_CHARS = 40


def bid_timeout_s(declines: Mapping[NodeId, NoBid], invited_nodes: frozenset[NodeId]) -> float:
    """Return how long to wait for a bid, given the declines so far.

    `invited_nodes` are the registered nodes that the first announce addresses. Keys are free, so only those nodes can
    shorten the wait, while any node can keep it at its full length.
    """
    reasons = {decline.reason for decline in declines.values()}
    response_count = len(invited_nodes & declines.keys())
    if not response_count or reasons & QUEUEING_REASONS:
        return UNSOLD_AFTER_S
    return (
        DECLINED_FOR_NOW_AFTER_S
        if reasons & TEMPORARY_REASONS or 2 * response_count < len(invited_nodes)
        else DECLINED_AFTER_S
    )


def why_unsold(
    cause: str, reasons: Mapping[NodeId, str], declines: Mapping[NodeId, NoBid], *, cancelled: bool
) -> tuple[str, str]:
    """Return the message `cause` extended with the counted declines and example hints, and a fix.

    Each value of `reasons` is the name of a Reason, PASSED_OVER, or a label that can follow a node count.
    """
    counts = Counter[str]()
    examples = dict[str, tuple[DeclineText, str]]()
    for node, reason in reasons.items():
        label = reason
        if reason in Reason.__members__ or reason == PASSED_OVER:
            hint = decline_detail(declines[node]) if node in declines else ""
            text = decline_text(reason)
            label = text.label
            if hint or label not in examples:
                examples[label] = text, hint
        counts[label] += 1
    summary = ", ".join(counted(count, label) for label, count in counts.most_common())
    head = f"{cause} ({summary})" if summary else cause
    if cancelled:
        return head, ""
    frequent = [examples[label] for label, _ in counts.most_common() if label in examples]
    hints = [*dict.fromkeys(hint for _, hint in frequent if hint and hint not in cause)][:HINTS_SHOWN_MAX]
    fix = frequent[0][0].buyer if frequent else "see who is online with `cyxnode network status`"
    max_hint_chars = TEXT_MAX_CHARS - len(with_fix(head, fix)) - 2  # The message must fit into a job log record.
    if len("; ".join(hints)) > max_hint_chars:
        hints = [shortened(hints[0], max_hint_chars)] if hints and max_hint_chars >= HINT_MIN_CHARS else []
    return f"{head}: {'; '.join(hints)}" if hints else head, fix
