"""Produces the bid or the decline for a job. It reads the chain and the leases, and `quoting.py` decides."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial

import structlog

from ....protocol.contract.accounts import Config, JurorRegistry, Purse, Terms
from ....protocol.contract.money import largest_deposit
from ....protocol.envelope.envelope import Signed
from ....protocol.evidence.ranking import counts, terms_of
from ....protocol.job_kinds import kind_of_pool, traits
from ....protocol.limits import trade as limits
from ....protocol.limits.deal import LEAVING_S
from ....protocol.limits.shared import AMOUNT_MAX, SLOT_MS
from ....protocol.messages.trade import BUSY_REASONS, MEMORY_REASONS, Announce, Award, Bid, Decline, NoBid, Reason
from ....protocol.units import JobId, JobKind, MicroCyx, NodeId, base58, format_cyx
from ...contract.ignore_list import IgnoreList
from ...contract.stake import FreeStake, fixed_stake
from ...wire.party import Party
from .chain_cache import REGISTRY_FRESH_S, ChainCache
from .jurors import IsLive, JurorCount, count_jurors
from .leaser import SlotLeaser
from .leases import Group, Leases, slots_needed
from .quoting import Offer, Situation, draft_bid, fits, quote
from .rule_pricing import RulePricer

OPERATOR_REASONS = (Reason.DISK, Reason.STAKE)  # Only the node's operator can fix these.
OfferLookup = Callable[[bytes, Group], Offer]  # Returns what a group of slots sells in a pool.
log = structlog.get_logger()


def _response_rank(response: Bid | NoBid) -> int:
    """Rank a bid first and BUSY second, because a buyer waits for a busy slot but gives up on an unsuitable one."""
    if isinstance(response, Bid):
        return 0
    return 1 if response.reason in BUSY_REASONS else 2


@dataclass(slots=True)
class Quoter:
    """Quotes a job on each group of slots that could run it. A quote reserves nothing, but it may add stake.

    `judges_least` is the minimum number of live jurors, which test networks lower.
    """

    party: Party
    leaser: SlotLeaser
    chain: ChainCache
    judges_least: int
    config: Config
    is_live: IsLive = lambda node, disk_mb: True
    free_stake: FreeStake = fixed_stake
    starts_small: bool = False  # see `Situation`
    ignored: defaultdict[JobKind, IgnoreList] = field(default_factory=lambda: defaultdict(IgnoreList))
    """Buyers whose orders differed from their announces, or whose awards failed.

    There is one list per job kind: many users share a gateway's key, and one bad training job must not block their
    conversations.
    """
    cooldown_s: Callable[[NodeId], int] = lambda buyer: 0  # see `Situation`
    seconds_left: Callable[[], float] = lambda: math.inf  # Returns the time until the node's working hours end.
    kind_obstacles: Mapping[JobKind, Callable[[NodeId, Announce], Decline | None]] = field(default_factory=dict)
    """The `KindService.why_declined` of each job kind that an extension runs."""
    rule_pricer: RulePricer | None = None
    _leases: Leases = field(init=False)

    def __post_init__(self) -> None:
        self._leases = self.leaser.leases

    def on_start(self, job: JobId, announce: Announce, work_ms: int) -> None:
        """Record that a contract has started, which changes our escrow account and what a price rule is shown."""
        self.chain.expire_own_purse()
        if self.rule_pricer is not None and not traits(announce.kind).is_interactive:
            self.rule_pricer.on_start(job, work_ms, announce.ranks)

    def on_announce(self, job: JobId, announce: Announce) -> None:
        """Count a job for the demand that a price rule is shown."""
        if self.rule_pricer is not None:
            self.rule_pricer.on_announce(job, announce)

    def on_award(self, award: Signed[Award], heard_bid_count: int) -> None:
        """Record a sale for the prices that a price rule is shown."""
        if self.rule_pricer is not None:
            self.rule_pricer.on_award(award, heard_bid_count)

    async def draft(self, job: JobId, announce: Announce, buyer: NodeId, offer_of: OfferLookup) -> Bid | None:
        """Return the bid that our best free slots would probably make.

        This reads the chain only before it calls a price rule, which a key without an escrow account must not drive.
        """
        if self.rule_pricer is not None and await self.chain.purse(buyer) is None:
            return None
        for group in filter(self._leases.is_free, self.leaser.groups(announce.pool, slots_needed(announce))):
            offer = offer_of(announce.pool, group)
            if fits(announce, offer):
                offer = await self._priced(job, announce, buyer, offer, is_free=True)
                bid = draft_bid(job, announce, offer, self.chain.latest_own_purse)
                if offer.rule_decline is None and counts(announce, bid):
                    return bid
        return None

    async def quote(self, job: JobId, announce: Announce, buyer: NodeId, offer_of: OfferLookup) -> Bid | NoBid | None:
        """Return our response to an announce, or None if the chain shows no escrow account for the buyer yet."""
        groups = (
            [self.leaser.group_of(job)]
            if job in self._leases.by_job
            else self.leaser.groups(announce.pool, slots_needed(announce))
        )
        # Read the offers before any await: after an award, the job's own data is about to use disk space.
        offers = [(group, offer_of(announce.pool, group)) for group in groups]
        return next(iter(await self._quotes(job, announce, buyer, offers, is_queued=False)), None)

    async def _priced(self, job: JobId, announce: Announce, buyer: NodeId, offer: Offer, *, is_free: bool) -> Offer:
        """Return an offer with the price of the owner's rule, if there is one. A model has its own price."""
        if self.rule_pricer is None or offer.model is not None:
            return offer
        if not is_free:  # The rule is asked when the job could start.
            return replace(offer, rule_price=0, rule_decline=Decline(Reason.BUSY, "another job is running"))
        _, registry = await self.chain.registry(announce.pool)
        is_awarded = job in self._leases.by_job
        return await self.rule_pricer.priced(
            job, announce, buyer, offer, providers=len(registry.places), is_awarded=is_awarded
        )

    async def quotes_at_turn(
        self, job: JobId, announce: Announce, buyer: NodeId, offer_at_turn: OfferLookup
    ) -> list[Bid | NoBid]:
        """Return the response of each group of slots as if no other job were there, bids first."""
        groups = self.leaser.groups(announce.pool, slots_needed(announce))
        offers = [(group, offer_at_turn(announce.pool, group)) for group in groups]
        return await self._quotes(job, announce, buyer, offers, is_queued=True)

    async def _quotes(
        self, job: JobId, announce: Announce, buyer: NodeId, offers: list[tuple[Group, Offer]], *, is_queued: bool
    ) -> list[Bid | NoBid]:
        def stake_of_earlier_jobs() -> int:
            return 0 if is_queued else sum(lease.stake for lease in self._leases.before(job))

        reserved_stake = stake_of_earlier_jobs()
        purse = await self.chain.purse(buyer)
        if purse is None:
            log.info("no answer", job=base58(job), peer=base58(buyer), cause="it has no escrow account on the chain")
            return []
        own_purse = await self.chain.purse(self.party.me)
        is_placed = is_queued or job in self._leases.by_job
        offers = [
            (group, await self._priced(job, announce, buyer, offer, is_free=is_placed or self._leases.is_free(group)))
            for group, offer in offers
        ]
        ignored_s = self.ignored[announce.kind].remaining_s(buyer, self.party.wire.clock.monotonic_ms())
        for max_age_s in (
            REGISTRY_FRESH_S,
            limits.CHAIN_REREAD_S,
        ):  # Retry with a fresh registry in case a juror has joined.
            jurors = partial(self._count_jurors, *await self.chain.registry(announce.pool, max_age_s), buyer, announce)
            free_in_s = max(0, self.leaser.free_at_ms - self.party.wire.clock.unix_ms()) // 1_000
            if self._leases.has_open_ended_job:
                free_in_s = 0
            situation = Situation(purse, own_purse, self.config, jurors, self.judges_least, False, ignored_s, free_in_s)
            situation = replace(situation, cooldown_s=self.cooldown_s(buyer), is_queued=is_queued)
            if (pool_kind := kind_of_pool(announce.pool)) and pool_kind in self.kind_obstacles:
                situation = replace(situation, kind_obstacle=self.kind_obstacles[pool_kind](buyer, announce))
            reserved_stake = max(reserved_stake, stake_of_earlier_jobs())
            responses = [
                self._quote_on(job, announce, group, offer, situation, reserved_stake) for group, offer in offers
            ]
            if not any(
                isinstance(response, NoBid) and response.reason in (Reason.ROLL, Reason.STAKE) for response in responses
            ):
                break
        if not any(isinstance(response, Bid) for response in responses):
            own_purse = await self._stake_for_bid(job, announce, offers, situation, reserved_stake)
            if own_purse:
                responses = [
                    self._quote_on(job, announce, *candidate, replace(situation, own=own_purse), reserved_stake)
                    for candidate in offers
                ]
        is_idle = not reserved_stake and situation.own is not None and (is_queued or not situation.own.at_risk)
        if self.starts_small and is_idle and not any(isinstance(response, Bid) for response in responses):
            responses = [
                self._quote_on(job, announce, *candidate, replace(situation, starts_small=True), 0)
                for candidate in offers
            ]
        responses.sort(key=_response_rank)
        return responses or [self._no_slots(job, announce)]

    async def _stake_for_bid(
        self,
        job: JobId,
        announce: Announce,
        offers: list[tuple[Group, Offer]],
        situation: Situation,
        reserved_stake: int,
    ) -> Purse | None:
        """Add stake if that is the only obstacle to a bid, and return our updated escrow account or None.

        The stake is added before bidding, because the buyer checks it on the chain.
        """
        if situation.own is None:
            return None
        with_unlimited_stake = replace(situation, own=replace(situation.own, free_stake=MicroCyx(AMOUNT_MAX)))
        for group, offer in offers:
            response = self._quote_on(job, announce, group, offer, with_unlimited_stake, reserved_stake)
            if isinstance(response, Bid):
                if not await self.free_stake(
                    reserved_stake + largest_deposit(terms_of(announce, response, 0), self.config)
                ):
                    break
                self.chain.expire_own_purse()
                return await self.chain.purse(self.party.me)
        return None

    def _count_jurors(
        self, slot: int, registry: JurorRegistry, buyer: NodeId, announce: Announce, terms: Terms
    ) -> JurorCount:
        ahead = min(terms.work_slots, 1_000 * announce.instalment_s // (announce.slot_ms or SLOT_MS))
        return count_jurors(registry, slot, terms, self.is_live, buyer, self.party.me, ahead=ahead)

    def _quote_on(
        self, job: JobId, announce: Announce, group: Group, offer: Offer, situation: Situation, reserved_stake: int
    ) -> Bid | NoBid:
        """Quote a job for one group of slots, using the disk space and stake that earlier jobs have not reserved."""
        if situation.is_queued:
            return quote(job, announce, offer, situation)
        earlier_leases = self._leases.before(job)
        is_free = job in self._leases.by_job or self.leaser.is_free_for(announce.kind, announce.pool, group)
        own_purse = situation.own and replace(
            situation.own, free_stake=MicroCyx(max(0, situation.own.free_stake - reserved_stake))
        )
        remaining_offer = replace(offer, disk_mb=max(0, offer.disk_mb - sum(lease.disk_mb for lease in earlier_leases)))
        response = quote(job, announce, remaining_offer, replace(situation, own=own_purse, busy=not is_free))
        if (
            traits(announce.kind).is_interactive
            and not is_free
            and isinstance(response, NoBid)
            and response.reason == Reason.BUSY
        ):
            obstacle = self.leaser.conversation_obstacle(announce.pool, group)
            return response if obstacle is None else obstacle.for_job(job)
        if (
            isinstance(response, Bid)
            and (response.starts_in_ms + response.work_ms) / 1_000 + LEAVING_S > self.seconds_left()
        ):
            hint = f"its working hours end in {self.seconds_left() / 60:.0f} min, before the job could be verified"
            return NoBid(job=job, reason=Reason.DRAINING, hint=hint)
        if isinstance(response, NoBid) and response.reason in MEMORY_REASONS:
            # an earlier job keeps its memory until its claim is verified, which takes seconds as a rule
            reserved_mb = min(slot.reserved_vram_mb if slot.kind == "cuda" else slot.reserved_ram_mb for slot in group)
            if isinstance(
                quote(
                    job,
                    announce,
                    replace(remaining_offer, memory_mb=remaining_offer.memory_mb + reserved_mb),
                    situation,
                ),
                Bid,
            ):
                return NoBid(job=job, reason=Reason.BUSY, hint=response.hint)
        if (
            isinstance(response, Bid)
            or response.reason not in OPERATOR_REASONS
            or own_purse is None
            or situation.own is None
        ):
            return response
        hint = response.hint
        busy_reason = Reason.BUSY
        if response.reason == Reason.STAKE:
            free_stake = format_cyx(own_purse.free_stake)
            hint = f"a slot is free, but stake is the limit: {free_stake} CYX of it are free (--stake)"
            busy_reason = Reason.STAKE_IN_USE
        idle = replace(
            situation, own=replace(own_purse, free_stake=MicroCyx(situation.own.free_stake + situation.own.at_risk))
        )
        fits_later = bool(earlier_leases or situation.own.at_risk) and isinstance(
            quote(job, announce, offer, idle), Bid
        )
        return NoBid(job=job, reason=busy_reason if fits_later else response.reason, hint=hint)

    def _no_slots(self, job: JobId, announce: Announce) -> NoBid:
        if (count := slots_needed(announce)) > 1:
            available = max((size for size in range(1, count) if self.leaser.groups(announce.pool, size)), default=0)
            hint = f"{count} equal GPUs or CPU slots are needed, and this node has {available}"
            if not all(slot.runs_ranks for slot in self.leaser.compute.slots):
                hint = "this node cannot isolate the network of several ranks: it needs bubblewrap"
            return NoBid(job=job, reason=Reason.GPUS, hint=hint)
        return NoBid(job=job, reason=Reason.DRAINING, hint="no slot of this node can take such a job at the moment")
