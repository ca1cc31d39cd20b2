"""Bids for a place in this node's queue, and admits the awarded jobs within their home's limits.

Such a bid goes directly to its buyer. A buyer that does not confirm it gets the gossiped response instead, which
offers only a slot that no queued job wants.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from ...protocol.contract.footprint import computing_ms
from ...protocol.contract.pools import precision_of
from ...protocol.envelope.envelope import Signed
from ...protocol.errors import CyxError
from ...protocol.evidence.ranking import MB, AwardAudit
from ...protocol.job_kinds import traits
from ...protocol.limits import trade as limits
from ...protocol.messages.fields import COUNT_MAX
from ...protocol.messages.queue import QueueBid
from ...protocol.messages.trade import PRICE_REASONS, Announce, Bid, NoBid, Reason
from ...protocol.slots import DeviceSlot
from ...protocol.units import JobId, NodeId
from ..wire.protocols import QUEUE_BID
from .awards.awarded_job import AwardedJob
from .awards.queued_contracts import QueuedContracts
from .bidding.bidding import AnnounceState, Bidder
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

    bidder: Bidder
    quoter: Quoter
    offers: OfferSource
    queue: JobQueue
    queued: QueuedContracts
    listing: QueueListing

    async def respond(self, job: JobId, signed: Signed[Announce], state: AnnounceState, repetition: int) -> bool:
        """Send the buyer a QueueBid, and return False if it needs a gossiped response instead."""
        wire = self.bidder.party.wire
        announce = signed.message
        buyer = signed.sender
        is_member = wire.policy.queues_jobs and wire.members.admits(buyer)
        if not is_member or not traits(announce.kind).is_queued or repetition < state.next_queue_repetition:
            return False
        responses = await self._quotes(job, announce, buyer)
        if not responses:
            return state.accepts_queue
        if job in self.queued.jobs:
            return True
        response, message = self._best_response(job, signed, responses, state.busy_awards)
        if isinstance(response, NoBid) and (response.reason == state.queue_decline or state.next_repetition):
            return state.accepts_queue
        state.has_sent_queue_bid |= isinstance(response, Bid)
        wire.transport.learn(buyer, announce.addresses)
        try:
            await wire.transport.request(buyer, QUEUE_BID, wire.seal(message), timeout_s=limits.QUEUE_BID_S)
        except CyxError:
            state.next_queue_repetition = 0 if state.accepts_queue else 2 * repetition + 1
            return state.accepts_queue
        state.accepts_queue = True
        self.bidder.record_response(job, buyer, response, state, repetition)
        if isinstance(response, NoBid):
            state.queue_decline = response.reason
        return True

    async def _quotes(self, job: JobId, announce: Announce, buyer: NodeId) -> list[Bid | NoBid]:
        """Return the responses of an idle node with an empty queue, so that waiting would not change a decline."""
        queued_mb = _data_mb(entry for entry in self.queued.jobs.values() if entry.blob_sizes is not None)
        offer = partial(self.offers.offer_at_turn, queued_mb=queued_mb)
        return await self.quoter.quotes_at_turn(job, announce, buyer, offer)

    def _best_response(
        self, job: JobId, signed: Signed[Announce], responses: Sequence[Bid | NoBid], renewals: int
    ) -> tuple[Bid | NoBid, QueueBid]:
        """Return the bid of the slots that would finish first or else a decline, and the message that carries it."""
        wire = self.bidder.party.wire
        turns = {}
        for bid in dict.fromkeys(response for response in responses if isinstance(response, Bid)):
            ticket = self.queue.new_ticket(job, signed.sender, signed.message, bid.work_ms - bid.upload_ms)
            if (turn := self.listing.expected_turns(ticket).get(job)) is not None:
                turns[bid] = turn
        if not turns:
            return responses[0], QueueBid(job, wire.seal(responses[0]))
        if hint := self._why_full(signed.sender, signed.message):
            decline = NoBid(job, Reason.BUSY, hint)
            return decline, QueueBid(job, wire.seal(decline), is_full=True)
        bid, turn = min(turns.items(), key=lambda item: item[1].end)
        wait_ms = max(0, turn.start.at_ms - wire.clock.unix_ms())
        # An award is recognised by the start in its bid, so a renewed bid must differ.
        bid = replace(bid, starts_in_ms=min(COUNT_MAX, bid.starts_in_ms + wait_ms + renewals))
        position = turn.position if wait_ms else 0
        return bid, QueueBid(job, wire.seal(bid), position, turn.start.known_ms, self.queue.why_paused())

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
