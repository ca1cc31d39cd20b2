"""Records why nodes do not take a job, and explains from that why it is unsold."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

from ....protocol.causes import shortened
from ....protocol.errors import CauseCode, with_fix
from ....protocol.limits.shared import TEXT_MAX_CHARS
from ....protocol.limits.trade import BIDS_HEARD_MAX, DECLINED_AFTER_S, DECLINED_FOR_NOW_AFTER_S, UNSOLD_AFTER_S
from ....protocol.messages.trade import BUSY_REASONS, NoBid, Reason
from ....protocol.units import NodeId
from ...contract.decline_text import PASSED_OVER, DeclineText, counted, decline_detail, decline_text
from .bids import BidBook
from .effects import Unsold

QUEUEING_REASONS = BUSY_REASONS | {Reason.DRAINING}
TEMPORARY_REASONS = frozenset({Reason.STAKE, Reason.PURSE, Reason.ROLL, Reason.CHAIN})
HINTS_SHOWN_MAX = 2
HINT_MIN_CHARS = 40


@dataclass(slots=True)
class Declines:
    """The declines of one auction. `invited` holds the registered nodes that the first announce invites."""

    invited: frozenset[NodeId] = frozenset()
    latest: dict[NodeId, NoBid] = field(default_factory=dict)  # Each node's, unless it has bid since.
    reasons: dict[NodeId, str] = field(default_factory=dict)  # see `why_unsold`
    last_failure: str = ""  # Why the last winner was passed over.

    def record(self, node: NodeId, decline: NoBid) -> None:
        if node in self.latest or node in self.invited or len(self.latest) < BIDS_HEARD_MAX:
            self.latest[node] = decline

    def record_reason(self, node: NodeId, reason: str) -> bool:
        """Record why a node is not taking the job, and return whether the reason has changed."""
        previous = self.reasons.get(node)
        if previous is not None or len(self.reasons) < BIDS_HEARD_MAX:
            self.reasons[node] = reason
        return self.reasons.get(node) != previous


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


def explain_unsold(bidders: BidBook, declines: Declines, *, is_cancelled: bool) -> Unsold:
    """Return the outcome with the reason of every node that declined, timed out or was rejected."""
    bids = bidders.bids
    sellers = bidders.sellers
    rejected = {
        node: f"whose bid does not count: {entry.rejection}"
        for node, entry in bids.items()
        if entry.rejection and not entry.due_ms
    }
    rejected |= {node: "excluded by the buyer" for node in bids if not sellers.admit(node)}
    rejected |= {node: "excluded after a failed claim" for node in bids if node in sellers.failed}
    reasons = declines.reasons | rejected
    has_bid = not sellers.only.isdisjoint(bids) if sellers.only else bool(bids)
    if is_cancelled:
        cause = "cancelled"
    elif declines.last_failure:
        cause = f"no worker that was awarded the job started it: {declines.last_failure}"
    elif sellers.only and not (has_bid or declines.reasons):
        cause = "no node that may take the job answered"
    else:
        cause = "no bid is valid" if has_bid else "no node bid"
    cause, fix = why_unsold(cause, reasons, declines.latest, cancelled=is_cancelled)
    codes = sorted(Reason.__members__.keys() & reasons.values())
    if not is_cancelled and (declines.last_failure or not (declines.reasons or has_bid)):
        codes.append(CauseCode.NO_RESPONSE)
    node_reasons = {node: decline.reason for node, decline in declines.latest.items()}
    busy_declines = tuple(decline for decline in declines.latest.values() if decline.reason in QUEUEING_REASONS)
    return Unsold(cause, node_reasons, fix, busy_declines=busy_declines, cause_codes=tuple(codes))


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
