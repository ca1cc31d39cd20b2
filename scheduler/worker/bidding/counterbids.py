"""Sends a bid that nobody invited, if it would win. `open_auctions.py` explains the mechanism."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field
from random import Random

import msgspec
import trio

from ....protocol.bounded_dict import BoundedDict
from ....protocol.contract.statements import job_id
from ....protocol.envelope.envelope import Signed
from ....protocol.envelope.gossip import trade_topic
from ....protocol.errors import CyxError
from ....protocol.evidence.ranking import cost, counterbid_delay_ms, undercuts
from ....protocol.job_kinds import traits
from ....protocol.limits import trade as limits
from ....protocol.messages.deal import OrderRequest
from ....protocol.messages.trade import Announce, Award, Bid, Decline, NoBid, Reason
from ....protocol.units import JobId, NodeId
from ...wire.protocols import ORDER
from ...wire.supervision import supervised
from .bidding import Bidder
from .distrust import Distrust
from .leaser import SlotLeaser
from .open_auctions import Leader, OpenAuction, OpenAuctions

TAKEN = Decline(Reason.BUSY, "this node accepted another job first")


@dataclass(slots=True)
class Counterbidder:
    """Follows the auctions of large pools. It asks for a full quote only for a job that this node would win."""

    bidder: Bidder
    leaser: SlotLeaser
    auctions: OpenAuctions = field(default_factory=OpenAuctions)
    distrust: Distrust = field(default_factory=Distrust)
    _own_costs: BoundedDict[JobId, int | None] = field(default_factory=lambda: BoundedDict(limits.JOBS_HEARD_MAX))
    """The effective cost of our bid for each job that we have considered. None means that we will not counterbid."""
    _is_watching: bool = False
    _full_at_ms: int = 0  # When we last had no free slot.

    def __post_init__(self) -> None:
        self.bidder.on_own_bid = lambda bid: self.auctions.on_bid(self.bidder.party.me, bid, self.bidder.now_ms())
        self.leaser.on_award_taken = self._withdraw_if_full

    def on_announce(self, signed: Signed[Announce]) -> None:
        """Follow an auction in a pool that is not known to be small. Chats and members' jobs take no counterbids."""
        party = self.bidder.party
        is_small = 0 < self.bidder.chain.known_pool_size(signed.message.pool) <= limits.FIRST_ASKED
        if is_small or self.bidder.queue is not None or traits(signed.message.kind).is_interactive:
            return
        job = job_id(signed.sender, signed.message.number)
        self.auctions.on_announce(job, signed, self.bidder.now_ms())
        if not self._is_watching:
            self._is_watching = True
            party.nursery.start_soon(supervised, job, self._watch)

    def on_response(self, signed: Signed[msgspec.Struct]) -> None:
        """Record another peer's bid, decline or award."""
        now_ms = self.bidder.now_ms()
        match signed.message:
            case Bid() as bid:
                self.auctions.on_bid(signed.sender, bid, now_ms)
            case NoBid() as decline:
                if self.auctions.on_decline(signed.sender, JobId(decline.job), now_ms):
                    self._withdraw_if_full()
            case Award() as award:
                self.auctions.on_award(signed.sender, JobId(award.job), NodeId(award.worker), now_ms)

    def heard_bid_count(self, job: JobId) -> int:
        """Return the number of a job's bids from registered keys, which a large pool's award does not repeat."""
        if (auction := self.auctions.by_job.get(job)) is None:
            return 0
        return sum(self.bidder.chain.is_registered(auction.announce.message.pool, node) for node in auction.bids)

    async def _watch(self) -> None:
        try:
            while self.auctions.by_job:
                await trio.sleep(limits.COUNTERBID_POLL_S)
                for job, auction in self.auctions.forget_ended(self.bidder.now_ms()).items():
                    self._review(job, auction)
                if not self._free_slots():
                    self._full_at_ms = self.bidder.now_ms()
                    self._withdraw_if_full()
                    continue
                if (chosen_job := await self._choose()) is not None:
                    await self._counterbid(chosen_job)
                self._dial_probable_buyers()
        finally:
            self._is_watching = False

    def _dial_probable_buyers(self) -> None:
        """Connect to the buyers whose auctions this node leads, so that an award need not wait for the handshake."""
        party = self.bidder.party
        opened_before_ms = self.bidder.now_ms() - 1_000 * limits.BIDS_WINDOW_S
        auctions = {
            job: auction
            for job, auction in self.auctions.by_job.items()
            if party.me in auction.bids and not auction.is_buyer_dialled
            if auction.opened_at_ms is not None and auction.opened_at_ms <= opened_before_ms
        }
        leaders = self._leaders() if auctions else {}
        for job, auction in auctions.items():
            if (leader := leaders.get(job)) is not None and leader.node == party.me:
                auction.is_buyer_dialled = True
                party.nursery.start_soon(supervised, job, self._dial, job, auction.announce)

    async def _dial(self, job: JobId, announce: Signed[Announce]) -> None:
        """Ask a buyer for its order without an award. It refuses, and the connection stays."""
        wire = self.bidder.party.wire
        if announce.sender not in wire.transport.connected():
            wire.transport.learn(announce.sender, announce.message.addresses)
            request = wire.seal(OrderRequest(job=job))
            with suppress(CyxError):
                await wire.transport.request(announce.sender, ORDER, request, timeout_s=limits.AUCTION_HEARD_S)

    def _review(self, job: JobId, auction: OpenAuction) -> None:
        own_cost = self._own_costs.get(job)
        was_free = auction.opened_at_ms is not None and self._full_at_ms < auction.opened_at_ms
        if own_cost is not None and was_free and self.bidder.may_bid_first(job):
            self.distrust.on_missed_auction(auction, own_cost, self.bidder.now_ms())

    def _withdraw_if_full(self) -> None:
        """Tell the buyers in large pools that this node is taken, or each would find out by an award of its own.

        That includes a buyer who has just chosen another node, since in a burst that one is often taken too.
        """
        if not self.auctions.by_job or self._free_slots():
            return
        party = self.bidder.party
        decided_before_ms = self.bidder.now_ms() - 1_000 * limits.AWARD_ANSWERED_S
        for job, auction in self.auctions.by_job.items():
            pool = auction.announce.message.pool
            is_large = self.bidder.chain.known_pool_size(pool) > limits.FIRST_ASKED
            is_open = auction.winner is None or (auction.winner != party.me and auction.heard_at_ms > decided_before_ms)
            if is_large and is_open and party.me in auction.bids and job not in self.leaser.active_leases:
                auction.remove_bid(party.me)
                decline = self.bidder.decline_award(job, TAKEN)
                # Those of one call share a gossip message.
                party.nursery.start_soon(supervised, job, party.wire.publish, trade_topic(pool), decline)

    async def _choose(self) -> JobId | None:
        """Return the job to counterbid on now, if there is one."""
        due_auctions = {
            job: auction for job, auction in self.auctions.by_job.items() if self._is_our_turn(job, auction)
        }
        if not due_auctions:
            return None
        for job, auction in due_auctions.items():
            if job not in self._own_costs:
                bid = await self.bidder.draft(job, auction.announce.message, auction.announce.sender)
                self._own_costs[job] = None if bid is None else cost(auction.announce.message, bid)
        leaders = self._leaders()
        savings = {job: saving for job in due_auctions if (saving := self._saving(job, leaders))}
        if self._leads_enough(leaders):
            for job in [job for job in savings if due_auctions[job].cost_to_beat is None]:
                due_auctions[job].was_held_back = True
                del savings[job]
        if not savings:
            return None
        # Many nodes choose at the same time. They would all pick the same job without the randomness.
        return Random(self.bidder.party.randomness.bytes(8)).choices(list(savings), list(savings.values()))[0]

    def _is_our_turn(self, job: JobId, auction: OpenAuction) -> bool:
        if auction.winner is not None or auction.opened_at_ms is None or self._own_costs.get(job, 0) is None:
            return False
        pool_size = self.bidder.chain.known_pool_size(auction.announce.message.pool)
        delay_ms = counterbid_delay_ms(job, self.bidder.party.me, pool_size)
        is_due = auction.cost_to_beat is not None or self.bidder.now_ms() >= auction.opened_at_ms + delay_ms
        return is_due and pool_size > limits.FIRST_ASKED and self.bidder.may_bid_first(job)

    def _free_slots(self) -> int:
        slots, busy_slots = self.leaser.count_slots()
        return slots - busy_slots

    def _leaders(self) -> dict[JobId, Leader | None]:
        now_ms = self.bidder.now_ms()

        def is_credible(pool: bytes, node: NodeId) -> bool:
            return self.bidder.chain.is_registered(pool, node) and self.distrust.believes(node, now_ms)

        return self.auctions.leaders(self.bidder.party.me, self._free_slots(), is_credible)

    def _leads_enough(self, leaders: dict[JobId, Leader | None]) -> bool:
        """Return whether the auctions that we lead will probably take all our free slots."""
        led_count = sum(leader is not None and leader.node == self.bidder.party.me for leader in leaders.values())
        return led_count >= self._free_slots() and self.distrust.believes_own_leads(self.bidder.now_ms())

    def _saving(self, job: JobId, leaders: dict[JobId, Leader | None]) -> float:
        """Return the share of its cost that the buyer would save with this node, or 0 if that is not worth a bid."""
        own_cost = self._own_costs.get(job)
        if own_cost is None or job not in leaders:
            return 0.0
        rival_cost = self.auctions.by_job[job].cost_to_beat
        if rival_cost is None:
            if (leader := leaders[job]) is None:
                return 1.0
            rival_cost = leader.cost
        return 1 - own_cost / rival_cost if undercuts(own_cost, rival_cost) else 0.0

    async def _counterbid(self, job: JobId) -> None:
        signed = self.auctions.by_job[job].announce
        response = await self.bidder.quote(job, signed.message, signed.sender)
        if not isinstance(response, Bid):
            self._own_costs[job] = None
            return
        self._own_costs[job] = cost(signed.message, response)
        # Others may have bid while we read the chain.
        if self._saving(job, self._leaders()) and self.bidder.may_bid_first(job):
            await self.bidder.publish_bid(job, signed, response)
