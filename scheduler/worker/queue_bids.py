"""Bids for a place in this node's queue, and admits the awarded jobs within their home's limits."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from ...protocol.causes import shortened
from ...protocol.contract.footprint import computing_ms
from ...protocol.contract.pools import precision_of
from ...protocol.evidence.ranking import MB, AwardAudit
from ...protocol.job_kinds import traits
from ...protocol.limits import trade as limits
from ...protocol.messages.fields import COUNT_MAX
from ...protocol.messages.trade import PRICE_REASONS, Announce, Bid, NoBid, QueuePlace, Reason
from ...protocol.slots import DeviceSlot
from ...protocol.units import JobId, NodeId
from ..wire.wire import Wire
from .awards.awarded_job import AwardedJob
from .awards.queued_contracts import QueuedContracts
from .bidding.leaser import SlotLeaser
from .bidding.leases import slots_needed
from .bidding.offers import OfferSource
from .bidding.quoter import Quoter
from .bidding.quoting import Unfit
from .queue.queue import JobQueue, working_disk_mb
from .queue_listing import QueueListing

SLOWER_SLOT_FACTOR = 1.5  # A job also takes a slot that needs this multiple of the time in its bid.


@dataclass(slots=True)
class QueueBidder:
    """Answers members' announces with an expected start, whether this node is idle, busy or paused."""

    wire: Wire
    quoter: Quoter
    offers: OfferSource
    queue: JobQueue
    queued: QueuedContracts
    listing: QueueListing

    def admits(self, buyer: NodeId, announce: Announce) -> bool:
        return traits(announce.kind).is_queued and self.wire.members.admits(buyer)

    async def quote(self, job: JobId, announce: Announce, buyer: NodeId) -> Bid | NoBid | None:
        """Return the bid of the slots that would finish first, or else a decline. See `QueueQuotes` for None."""
        responses = await self._quotes(job, announce, buyer)
        if not responses or job in self.queued.jobs:
            return None
        turns = {}
        for bid in dict.fromkeys(response for response in responses if isinstance(response, Bid)):
            ticket = self.queue.new_ticket(job, buyer, announce, bid.work_ms - bid.upload_ms)
            if (turn := self.listing.expected_turns(ticket).get(job)) is not None:
                turns[bid] = turn
        if not turns:
            response = responses[0]
            return response if isinstance(response, NoBid) else replace(response, queue=QueuePlace())
        if hint := self._why_full(buyer, announce):
            return NoBid(job, Reason.BUSY, hint)
        bid, turn = min(turns.items(), key=lambda item: item[1].end)
        wait_ms = max(0, turn.start.at_ms - self.wire.clock.unix_ms())
        place = QueuePlace(
            position=turn.position if wait_ms else 0,
            starts_at_ms=turn.start.known_ms,
            pause_reason=shortened(self.queue.why_paused(), limits.PAUSE_REASON_MAX_CHARS),
        )
        return replace(bid, starts_in_ms=min(COUNT_MAX, bid.starts_in_ms + wait_ms), queue=place)

    async def _quotes(self, job: JobId, announce: Announce, buyer: NodeId) -> list[Bid | NoBid]:
        """Return the responses of an idle node with an empty queue, so that waiting would not change a decline."""
        queued_mb = _data_mb(entry for entry in self.queued.jobs.values() if entry.blob_sizes is not None)
        offer = partial(self.offers.offer_at_turn, queued_mb=queued_mb)
        return await self.quoter.quotes_at_turn(job, announce, buyer, offer)

    async def check_award(self, award: AwardAudit) -> None:
        """Raise Unfit if this node would no longer bid for an awarded job."""
        buyer = award.requester
        responses = await self._quotes(award.job, award.announce, buyer)
        if not responses:
            raise Unfit(Reason.PURSE, "the escrow account no longer exists on the chain")
        # The bid has fixed the price, even if this node has measured a lower speed since.
        if isinstance(responses[0], NoBid) and responses[0].reason not in PRICE_REASONS:
            raise Unfit(responses[0].reason, responses[0].hint)
        if hint := self._why_full(buyer, award.announce):
            raise Unfit(Reason.BUSY, hint)

    def _why_full(self, buyer: NodeId, announce: Announce) -> str:
        """Return which limit keeps a job out of the queue for now, or an empty string."""
        home = self.queue.home_of(buyer)
        entries = self.queued.jobs.values()
        home_entries = [entry for entry in entries if self.queue.home_of(entry.award.requester) == home]
        if len(home_entries) >= limits.QUEUED_JOBS_PER_HOME_MAX:
            return f"your home has {len(home_entries)} jobs in this node's queue, which is the limit"
        if len(entries) >= limits.QUEUED_JOBS_MAX:
            return f"this node's queue has {len(entries)} jobs, which is the limit"
        home_mb = _data_mb(home_entries) + _upload_mb(announce)
        if home_entries and home_mb > limits.QUEUED_MB_PER_HOME_MAX:
            limit_mb = limits.QUEUED_MB_PER_HOME_MAX
            return f"your home would have {home_mb} MB of data in this node's queue, and the limit is {limit_mb} MB"
        arriving_mb = _data_mb(entry for entry in entries if entry.blob_sizes is None) + _upload_mb(announce)
        announces = (announce, *(entry.award.announce for entry in entries))
        needs_mb = [other.hub_mb + working_disk_mb(other) for other in announces]
        needs_mb.append(sum(lease.disk_mb for lease in self.queue.leases.by_job.values()))
        if arriving_mb + max(needs_mb) > self.offers.disk_at_turn_mb:
            return "the jobs in this node's queue need the rest of its disk"
        return ""


def suitable_slots(
    leaser: SlotLeaser, announce: Announce, work_ms: int, slots: Sequence[DeviceSlot]
) -> list[DeviceSlot]:
    """Implement `SlotFilter`. If no slot is as fast as the bid any more, the fastest ones are returned."""
    precision = precision_of(announce.pool) or "float32"

    def duration_ms(slot: DeviceSlot) -> int:
        speed = leaser.throughput_of(slot).current(precision)
        return computing_ms(
            announce.work_mflop, announce.units, speed, slot.kind, announce.ranks, announce.host_launches
        )

    def fits(slot: DeviceSlot) -> bool:
        has_hardware = announce.device in ("", slot.kind) and announce.memory_mb <= slot.idle_memory_mb
        return has_hardware and leaser.can_work_in(announce.pool, slot)

    if len(leaser.compute.pools) > 1:  # Language models run on the first slot, so it is taken last.
        slots = slots[::-1]
    fitting_slots = sorted(filter(fits, slots), key=duration_ms)
    groups = leaser.leases.groups(fitting_slots, slots_needed(announce))
    if not groups:
        return []
    bid_ms = 0 if traits(announce.kind).counts_seconds else work_ms  # A script's bid is its time limit on any slot.
    limit_ms = SLOWER_SLOT_FACTOR * max(bid_ms, min(duration_ms(group[0]) for group in groups))
    return [slot for slot in fitting_slots if duration_ms(slot) <= limit_ms]


def _upload_mb(announce: Announce) -> int:
    return max(0, announce.data_mb - announce.hub_mb)


def _data_mb(entries: Iterable[AwardedJob]) -> int:
    """Return the size of the jobs' uploads. A stored blob that several jobs of a buyer share counts once."""
    arriving_mb = 0
    sizes = dict[tuple[NodeId, str], int]()
    for entry in entries:
        if entry.blob_sizes is None:
            arriving_mb += _upload_mb(entry.award.announce)
        else:
            sizes.update(((entry.award.requester, cid), size) for cid, size in entry.blob_sizes.items())
    return arriving_mb + sum(sizes.values()) // MB
