"""Follows the winners of an auction from their awards until one starts, and decides when each has timed out.

A winner has 2 s to request the order, and then the time for its download and its trial. A winner that queues the job
has 5 s, and starts as soon as it has the data. The buyer's uploads extend a deadline. The winner's downloads from a hub
extend it only if no other bid is left.

After n timeouts, n awards may be open concurrently, up to OPEN_AWARDS_MAX, so that many silent bidders cannot stall the
auction.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from ....protocol.contract.accounts import Terms
from ....protocol.evidence.ranking import slow_download_ms, slow_upload_ms
from ....protocol.limits import trade as limits
from ....protocol.limits.job import QUEUE_BIDS_WINDOW_S
from ....protocol.messages.trade import BUSY_REASONS, Reason
from ....protocol.units import NodeId
from .awards import longest_upload_ms, start_within_ms
from .bids import BidBook, BidEntry

SILENT_MS = int(1_000 * limits.SILENT_WINNER_S)
QUEUE_SILENT_MS = int(1_000 * QUEUE_BIDS_WINDOW_S[1])


@dataclass(slots=True)
class Winners:
    """The bids that have got an award, oldest first."""

    bidders: BidBook
    entries: list[BidEntry] = field(default_factory=list)
    last_slot: int = 0  # All awards expire after this slot.
    extension_ms: int = 0  # The time that transfers have added to the winners' deadlines, and so to the auction's.
    _timeout_count: int = 0
    _busy_at: dict[BidEntry, int] = field(default_factory=dict)  # The announce count when a winner declined as busy.

    @property
    def open_count(self) -> int:
        """The number of awards that may still lead to a start soon."""
        return sum(not entry.is_passed_over for entry in self.entries)

    @property
    def has_room(self) -> bool:
        """Whether a further award may be made now."""
        return self.open_count < min(limits.OPEN_AWARDS_MAX, max(1, self._timeout_count))

    @property
    def timed_out(self) -> tuple[NodeId, ...]:
        return tuple(entry.bid.sender for entry in self.entries if entry.timed_out)

    @property
    def downloading(self) -> list[NodeId]:
        """The winners that may be downloading from a hub, which they must finish before they start."""
        entries = (entry for entry in self.entries if entry.has_order and not entry.is_queued)
        return [entry.bid.sender for entry in entries if not entry.has_declined]

    def may_start(self, slot: int) -> bool:
        """Return whether a contract may still appear on the chain."""
        return bool(self.entries) and slot <= self.last_slot + limits.VOID_SLOTS

    def deadlines_ms(self) -> list[int]:
        return [entry.due_ms for entry in self.entries if not entry.is_passed_over]

    def add(self, entry: BidEntry, terms: Terms, now_ms: int) -> None:
        entry.due_ms = now_ms + (QUEUE_SILENT_MS if entry.is_queued else SILENT_MS)
        self.entries.append(entry)
        self.last_slot = max(self.last_slot, terms.last_slot)

    def time_out(self, now_ms: int) -> list[BidEntry]:
        """Pass over the winners whose deadline has come, and return them."""
        late_entries = [entry for entry in self.entries if not entry.is_passed_over and now_ms >= entry.due_ms]
        for entry in late_entries:
            entry.timed_out = True
        self._timeout_count += len(late_entries)
        return late_entries

    def on_decline(self, entry: BidEntry, reason: Reason, announced: int) -> None:
        entry.has_declined = True
        if reason in BUSY_REASONS:
            self._busy_at[entry] = announced

    def may_bid_again(self, node: NodeId, announced: int) -> bool:
        """Return whether a winner has declined because it was busy, and the job has been announced again since."""
        entry = self.bidders.bids.get(node)
        return entry is not None and announced > self._busy_at.get(entry, announced)

    def on_order_fetched(self, node: NodeId, now_ms: int) -> None:
        """Start the time limit for a winner's trial. One that has already timed out still gets its chance."""
        announce = self.bidders.announce
        entry = self.bidders.bids.get(node)
        if entry is None or not entry.due_ms or entry.has_order or entry.has_declined:
            return
        entry.due_ms = now_ms + start_within_ms(announce, entry)
        entry.latest_ms = entry.due_ms + slow_upload_ms(announce)
        if entry.is_queued:
            entry.latest_ms = now_ms + longest_upload_ms(announce)
        entry.has_order = True
        entry.timed_out = False

    def record_upload(self, node: NodeId, now_ms: int) -> None:
        """Record that a winner has downloaded a chunk from us."""
        entry = self.bidders.bids.get(node)
        if entry is not None and entry.has_order and (not entry.timed_out or entry.is_queued):
            self._extend(entry, entry.latest_ms, now_ms)

    def record_download(self, node: NodeId, done_bytes: int, now_ms: int) -> None:
        """Record a winner's report of its hub download. It may be false, so it never holds back another bid."""
        entry = self.bidders.bids.get(node)
        if entry is None or done_bytes <= entry.downloaded_bytes:
            return
        entry.downloaded_bytes = done_bytes
        if not self.bidders.has_candidates:
            self._extend(entry, entry.latest_ms + slow_download_ms(self.bidders.announce), now_ms)

    def _extend(self, entry: BidEntry, latest_ms: int, now_ms: int) -> None:
        """Renew a winner's deadline up to `latest_ms`, and take it back into the auction if it had only timed out."""
        due_ms = min(latest_ms, now_ms + start_within_ms(self.bidders.announce, entry))
        if due_ms > max(now_ms, entry.due_ms) and not entry.has_declined:
            self.extension_ms = min(now_ms - self.bidders.opened_ms, self.extension_ms + due_ms - entry.due_ms)
            entry.due_ms = due_ms
            entry.timed_out = False
