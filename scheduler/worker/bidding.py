"""Answers job announcements with a bid, or once with the reason why not.

Bids hold no room. Gossip may lose one, and a buyer that still announces has none to hope for: then it is said again,
ever more seldom. What strangers can make a node hold by announces: PURSES_READ_AT_ONCE looks at the chain at a time,
and JOBS_HEARD_MAX names of jobs (200 KB) for each node. Who is in a hurry asks again a second later.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial

import msgspec
import structlog
import trio

from ...protocol.bounded_dict import BoundedDict
from ...protocol.causes import shortened
from ...protocol.contract.accounts import Config, JurorRegistry, Purse, Terms
from ...protocol.contract.footprint import disk_mb
from ...protocol.contract.money import largest_deposit
from ...protocol.contract.pools import PROGRAM_POOLS, pools_for, precision_of
from ...protocol.contract.statements import job_id
from ...protocol.envelope.envelope import Signed
from ...protocol.envelope.gossip import trade_topic
from ...protocol.evidence.ranking import AwardAudit, asked, terms_of
from ...protocol.limits import trade as limits
from ...protocol.limits.deal import LEAVING_S
from ...protocol.limits.shared import AMOUNT_MAX, SLOT_MS
from ...protocol.messages.trade import Announce, Bid, NoBid, Reason
from ...protocol.ports.compute import Compute
from ...protocol.precision import PRECISIONS
from ...protocol.slots import DeviceSlot, SlotKind, main_slot
from ...protocol.units import JobId, JobKind, MicroCyx, NodeId, Precision, base58, format_cyx
from ..contract.decline_text import decline_text
from ..contract.ignore_list import IgnoreList
from ..contract.stake import FreeStake, fixed_stake
from ..wire.party import Party
from ..wire.supervision import supervised
from .bid_log import BidLog
from .jurors import IsLive, JurorCount, count_jurors
from .leases import Group, Lease, Leases, slots_needed
from .quoting import Offer, Situation, quote
from .throughput import Throughput

REGISTRY_FRESH_S = 60.0  # for which a Roll that was long enough is not read again
PURSES_KEPT_MAX = 64
OPERATORS = (Reason.DISK, Reason.STAKE)  # reasons that only the node's operator can mend
STAKE_LIMITS = "a slot is free, but stake is the limit"
log = structlog.get_logger()


@dataclass(slots=True)
class _Heard:
    first_ms: int
    refused: bool = False
    again: int = 0  # the repetition of the announce from which on we bid
    busy_awards: int = 0  # that came when another job had taken the slot


@dataclass(slots=True)
class Bidder:
    """`offer` says what is sold in a pool now, on some slots. `pace` is that of the first slot.
    Test networks ask for fewer judges."""

    party: Party
    compute: Compute
    offer: Callable[[bytes, Group], Offer]
    pace: Throughput
    judges_least: int
    config: Config
    is_live: IsLive = lambda node, disk_mb: True
    free_stake: FreeStake = fixed_stake
    starts_small: bool = False  # see `Situation`
    ignored: defaultdict[JobKind, IgnoreList] = field(default_factory=lambda: defaultdict(IgnoreList))
    """For each kind apart: behind a gateway's key are many people, and one bad job must not end all their talks."""
    """Buyers whose orders were not what they announced, or whose awards came to nothing."""
    seconds_left: Callable[[], float] = lambda: math.inf  # of the node's working hours
    leases: Leases = field(default_factory=Leases)
    bid_log: BidLog = field(default_factory=BidLog)
    heard: BoundedDict[JobId, _Heard] = field(default_factory=lambda: BoundedDict(limits.JOBS_HEARD_MAX))
    _answering: set[JobId] = field(default_factory=set)
    _rolls: dict[bytes, tuple[float, int, JurorRegistry]] = field(default_factory=dict)
    _purses: BoundedDict[NodeId, tuple[float, Purse]] = field(default_factory=lambda: BoundedDict(PURSES_KEPT_MAX))
    _paces: dict[tuple[SlotKind, bytes], Throughput] = field(default_factory=dict)
    _measurements: dict[tuple[bytes, Precision], int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        first = main_slot(self.compute.slots)
        self._paces[first.kind, first.fingerprint] = self.pace
        self.pace_of(first)

    @property
    def holders(self) -> dict[JobId, Lease]:
        """Jobs that are tried or worked at."""
        return self.leases.held

    @property
    def busy(self) -> bool:
        return bool(self.holders)

    @property
    def free_at_ms(self) -> int:
        """When a slot should be free again, Unix time, if all have work that takes LONG_WORK_MS; else 0."""
        return self.leases.free_at_ms(self.compute.slots)

    @property
    def pools(self) -> tuple[bytes, ...]:
        """All in which this node can work now: float32, then its models, then those that its slots qualify for."""
        own = self.compute.pools
        if PROGRAM_POOLS.keys().isdisjoint(own):
            return own
        qualified = {pool for slot in self.compute.slots if not slot.failure for pool in self._pools_of(slot)}
        return tuple(dict.fromkeys((*own, *(pool for pool in PROGRAM_POOLS if pool in qualified))))

    def pace_of(self, slot: DeviceSlot) -> Throughput:
        """Slots with one fingerprint share one. It takes over what the slot has measured."""
        if (slot.kind, slot.fingerprint) not in self._paces:
            model = "-" + slot.fingerprint.hex()[:16]
            pace = Throughput(self.pace.journal, self.pace.clock, self.pace.assumed, slot.kind, model)
            self._paces[slot.kind, slot.fingerprint] = pace
        pace = self._paces[slot.kind, slot.fingerprint]
        for precision in PRECISIONS:
            measured = slot.mflop_per_s.get(precision)
            if measured and (slot.fingerprint, precision) not in self._measurements:
                self._measurements[slot.fingerprint, precision] = measured
                if not (pace.is_measured(precision) and pace.baseline(precision) == measured):
                    pace.measured(measured, precision)
        return pace

    def _pools_of(self, slot: DeviceSlot) -> tuple[bytes, ...]:
        pace = self.pace_of(slot)
        return pools_for({one: pace.baseline(one) for one in PRECISIONS if one in slot.precisions})

    # slots ----------------------------------------------------------------------------------------------------------

    def _groups(self, pool: bytes, count: int = 1) -> list[Group]:
        """The slots that a job could have: free ones first, among them the fastest. Models run on the first slot, so
        other jobs take that last."""
        slots = self.compute.slots
        precision = precision_of(pool)
        if precision is None:
            return [(main_slot(slots),)]
        able = [slot for slot in slots if not slot.failure and pool in self._pools_of(slot)]
        groups = self.leases.groups(able, count)
        kept = main_slot(slots) if len(self.compute.pools) > 1 else None

        def rank(group: Group) -> tuple[bool, int, bool]:
            return not self.leases.is_free(group), -self.pace_of(group[0]).current(precision), kept in group

        return sorted(groups, key=rank)

    def group_of(self, job: JobId) -> Group:
        """The slots that a job has leased, as far as they are still there."""
        slots = self.compute.slots
        lease = self.holders.get(job)
        return tuple(slot for slot in slots if lease is not None and slot.name in lease.slots) or (main_slot(slots),)

    def take(self, job: JobId, kind: str, pool: bytes) -> bool:
        """Lease a slot to a job if one is free. Who has left may come back while there is."""
        for group in self._groups(pool):
            self._lease(job, group, kind, pool)
        return job in self.holders

    def take_award(self, award: AwardAudit) -> bool:
        """Lease the fastest free slots that fit an awarded job, and reserve its disk space and its stake."""
        announce = award.announce
        terms = award.terms

        def misfit(group: Group) -> tuple[bool, bool, bool]:
            offer = self.offer(announce.pool, group)
            return bool(offer.away), announce.device not in ("", offer.device), announce.memory_mb > offer.memory_mb

        groups = self._groups(announce.pool, slots_needed(announce))
        for group in sorted(groups, key=misfit):
            if lease := self._lease(award.job, group, announce.kind, announce.pool):
                lease.disk_mb = disk_mb(
                    announce.kind, announce.data_mb, announce.state_mb, announce.units, announce.saved_mb or 0
                )
                lease.stake = largest_deposit(terms, self.config)
        return award.job in self.holders

    def _lease(self, job: JobId, group: Group, kind: str, pool: bytes) -> Lease | None:
        if job in self.holders or not self.leases.is_free(group, at_once := self._at_once(kind, pool, group)):
            return None
        self.holders[job] = Lease(tuple(slot.name for slot in group), at_once)
        return self.holders[job]

    def _at_once(self, kind: str, pool: bytes, group: Group) -> int:
        model = self.offer(pool, group).model if kind == "converse" else None
        return 1 if model is None else model.at_once

    def leave(self, job: JobId, units: int = 0) -> None:
        """So many of its units are done, and another job may come."""
        group = self.group_of(job)
        lease = self.holders.pop(job, None)
        if lease is not None and lease.announce is not None and len(lease.slots) == 1:
            self.pace_of(group[0]).show(lease.announce, units, self.now_ms() - lease.began_ms)

    def begin(self, job: JobId, announce: Announce, work_ms: int) -> None:
        """We are bound to do this, which should take so long."""
        self._purses.pop(self.party.me, None)
        lease = self.holders.get(job)
        if lease is not None and announce.kind != "converse":  # whose end its buyer decides
            lease.announce, lease.began_ms = announce, self.now_ms()
            if work_ms >= limits.LONG_WORK_MS:
                lease.free_at_ms = self.party.wire.clock.unix_ms() + work_ms

    def decline_award(self, job: JobId, reason: Reason, hint: str) -> NoBid:
        """What to answer. If another job took the slot, the bid is renewed as soon as one is free."""
        known = self.heard.setdefault(job, _Heard(self.now_ms()))
        if known.refused or known.busy_awards:  # gossip would drop an answer that equals an earlier one
            hint = shortened(f"{hint} (at award {known.busy_awards + 1})", limits.HINT_MAX_CHARS)
        if reason == Reason.BUSY:
            known.again, known.busy_awards = 1, known.busy_awards + 1
        return NoBid(job=job, reason=reason, hint=hint)

    def now_ms(self) -> int:
        return self.party.wire.clock.monotonic_ms()

    def hear(self, announce: Signed[Announce]) -> None:
        """Answer it in the background, unless we have just bid or are at too many others."""
        job = job_id(announce.sender, announce.message.number)
        party = self.party
        known = self.heard.setdefault(job, _Heard(self.now_ms()))
        # A buyer that begins with a late repetition would have the whole pool answer it at once.
        heard_s = (self.now_ms() - known.first_ms) / 1_000
        repetition = min(announce.message.repetition, round(heard_s / limits.ANNOUNCE_INTERVAL_S))
        has_room = len(self._answering) < limits.PURSES_READ_AT_ONCE
        if repetition >= known.again and job not in self._answering and has_room:
            self._answering.add(job)
            party.nursery.start_soon(supervised, job, self._answer, job, announce, known, repetition)

    async def _answer(self, job: JobId, announce: Signed[Announce], known: _Heard, repetition: int) -> None:
        try:
            await self._say(job, announce, known, repetition)
        finally:
            self._answering.discard(job)

    async def _say(self, job: JobId, signed: Signed[Announce], known: _Heard, repetition: int) -> None:
        party = self.party
        announce = signed.message
        _, roll = await self._roll(announce.pool, REGISTRY_FRESH_S)
        if not asked(job, party.me, repetition, len(roll.places)):
            return
        said = await self.quote(job, announce, signed.sender)
        if said is None:
            log.info(
                "no answer", job=base58(job), peer=base58(signed.sender), cause="it has no escrow account on the chain"
            )
            return
        if isinstance(said, Bid) or not known.again:
            self.bid_log.answered(job, signed.sender, said, party.wire.clock.unix_ms())
        if isinstance(said, Bid):
            known.again = 2 * (repetition + 1)
            # Gossip drops a message that it has seen, so a renewed bid differs by a millisecond.
            said = msgspec.structs.replace(said, starts_in_ms=said.starts_in_ms + known.busy_awards)
            self.compute.prepare()
            log.info("bid", job=base58(job), peer=base58(signed.sender), price=said.price, work_ms=said.work_ms)
        elif known.refused or known.again:  # whoever has bid would seem to decline an award
            return
        else:
            known.refused = True
            cause = said.hint
            fix = decline_text(Reason(said.reason).name, cause).owner.format(name="NAME")
            told = log.warning if said.reason in OPERATORS or said.hint.startswith(STAKE_LIMITS) else log.info
            told("no bid", job=base58(job), peer=base58(signed.sender), cause=cause, fix=fix)
            if not asked(job, party.me, limits.REASONS_REPETITION, len(roll.places)):
                return
        await party.wire.publish(trade_topic(announce.pool), said)

    # what decides ---------------------------------------------------------------------------------------------------

    async def _roll(self, pool: bytes, fresh_s: float) -> tuple[int, JurorRegistry]:
        """With the slot in which it was read."""
        known = self._rolls.get(pool)
        if known is None or trio.current_time() - known[0] >= fresh_s:
            slot = await self.party.ledger.slot()
            known = self._rolls[pool] = trio.current_time(), slot, await self.party.ledger.roll(pool)
        return known[1], known[2]

    async def quote(self, job: JobId, announce: Announce, buyer: NodeId) -> Bid | NoBid | None:
        """What we say to an announce. None: the chain shows no purse of the buyer, at least not yet."""
        groups = [self.group_of(job)] if job in self.holders else self._groups(announce.pool, slots_needed(announce))
        # at once: after an award the job's own data is about to take disk space
        offers = [(group, self.offer(announce.pool, group)) for group in groups]
        promised = sum(lease.stake for lease in self.leases.before(job))
        purse = await self._purse(buyer)
        if purse is None:
            return None
        own = await self._purse(self.party.me)
        ignored_s = self.ignored[announce.kind].left_s(buyer, self.now_ms())
        for fresh_s in REGISTRY_FRESH_S, limits.LOOK_AGAIN_S:  # somebody may have checked in by now
            jurors = partial(self._count_jurors, *await self._roll(announce.pool, fresh_s), buyer, announce)
            free_in_s = max(0, self.free_at_ms - self.party.wire.clock.unix_ms()) // 1_000
            now = Situation(purse, own, self.config, jurors, self.judges_least, False, ignored_s, free_in_s)
            promised = max(promised, sum(lease.stake for lease in self.leases.before(job)))
            answers = [self._quote_on(job, announce, group, offer, now, promised) for group, offer in offers]
            if not any(isinstance(said, NoBid) and said.reason in (Reason.ROLL, Reason.STAKE) for said in answers):
                break
        if not any(isinstance(said, Bid) for said in answers) and (
            own := await self._staked(job, announce, offers, now, promised)
        ):
            answers = [self._quote_on(job, announce, *one, replace(now, own=own), promised) for one in offers]
        is_idle = not promised and now.own is not None and not now.own.at_risk
        if self.starts_small and is_idle and not any(isinstance(said, Bid) for said in answers):
            answers = [self._quote_on(job, announce, *one, replace(now, starts_small=True), 0) for one in offers]
        # a buyer waits for a slot that is busy, and gives up on one that is too small or too dear
        answers.sort(key=lambda said: 0 if isinstance(said, Bid) else 1 if said.reason == Reason.BUSY else 2)
        return answers[0] if answers else self._no_slots(job, announce)

    async def _staked(
        self, job: JobId, announce: Announce, offers: list[tuple[Group, Offer]], now: Situation, promised: int
    ) -> Purse | None:
        """Our purse after more was staked, if nothing else keeps us from bidding. The buyer checks it on the chain."""
        if now.own is None:
            return None
        rich = replace(now, own=replace(now.own, free_stake=MicroCyx(AMOUNT_MAX)))
        for group, offer in offers:
            if isinstance(said := self._quote_on(job, announce, group, offer, rich, promised), Bid):
                if not await self.free_stake(promised + largest_deposit(terms_of(announce, said, 0), self.config)):
                    break
                self._purses.pop(self.party.me, None)
                return await self._purse(self.party.me)
        return None

    def _count_jurors(
        self, slot: int, roll: JurorRegistry, buyer: NodeId, announce: Announce, terms: Terms
    ) -> JurorCount:
        ahead = min(terms.work_slots, 1_000 * announce.instalment_s // (announce.slot_ms or SLOT_MS))
        return count_jurors(roll, slot, terms, self.is_live, buyer, self.party.me, ahead=ahead)

    def _quote_on(
        self, job: JobId, announce: Announce, group: Group, offer: Offer, now: Situation, promised: int
    ) -> Bid | NoBid:
        """For some slots, with the disk space and the stake that earlier jobs leave."""
        others = self.leases.before(job)
        is_free = job in self.holders or self.leases.is_free(group, self._at_once(announce.kind, announce.pool, group))
        own = now.own and replace(now.own, free_stake=MicroCyx(max(0, now.own.free_stake - promised)))
        left = replace(offer, disk_mb=max(0, offer.disk_mb - sum(lease.disk_mb for lease in others)))
        said = quote(job, announce, left, replace(now, own=own, busy=not is_free))
        if isinstance(said, Bid) and (said.starts_in_ms + said.work_ms) / 1_000 + LEAVING_S > self.seconds_left():
            hint = f"its working hours end in {self.seconds_left() / 60:.0f} min, before the job could be verified"
            return NoBid(job=job, reason=Reason.DRAINING, hint=hint)
        if isinstance(said, NoBid) and said.reason == Reason.MEMORY:
            # an earlier job keeps its memory until its claim is verified, which takes seconds as a rule
            reserved_mb = min(one.reserved_vram_mb if one.kind == "cuda" else one.reserved_ram_mb for one in group)
            if isinstance(quote(job, announce, replace(left, memory_mb=left.memory_mb + reserved_mb), now), Bid):
                return NoBid(job=job, reason=Reason.BUSY, hint=said.hint)
        if isinstance(said, Bid) or said.reason not in OPERATORS or own is None or now.own is None:
            return said
        hint = said.hint
        if said.reason == Reason.STAKE:
            hint = f"{STAKE_LIMITS}: {format_cyx(own.free_stake)} CYX of it are free (--stake)"
        idle = replace(now, own=replace(own, free_stake=MicroCyx(now.own.free_stake + now.own.at_risk)))
        fits_later = bool(others or now.own.at_risk) and isinstance(quote(job, announce, offer, idle), Bid)
        return NoBid(job=job, reason=Reason.BUSY if fits_later else Reason(said.reason), hint=hint)

    def _no_slots(self, job: JobId, announce: Announce) -> NoBid:
        if (count := slots_needed(announce)) > 1:
            most = max((less for less in range(1, count) if self._groups(announce.pool, less)), default=0)
            hint = f"{count} equal GPUs or CPU slots are needed, and this node has {most}"
            if not all(slot.runs_ranks for slot in self.compute.slots):
                hint = "this node cannot isolate the network of several ranks: it needs bubblewrap"
            return NoBid(job=job, reason=Reason.GPUS, hint=hint)
        return NoBid(job=job, reason=Reason.DRAINING, hint="no slot of this node can take such a job at the moment")

    async def _purse(self, owner: NodeId) -> Purse | None:
        """One that is there is read once a second, however many jobs its owner announces; one that is not, always."""
        known = self._purses.get(owner)
        if known is None or trio.current_time() - known[0] >= limits.LOOK_AGAIN_S:
            purse = await self.party.ledger.purse(owner)
            if purse is None:
                return None
            known = self._purses[owner] = trio.current_time(), purse
        return known[1]
