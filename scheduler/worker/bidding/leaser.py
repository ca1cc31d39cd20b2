"""Leases a node's slots to the jobs that it wins, and knows how fast each slot is and in which pools it works."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from ....protocol.contract.accounts import Config
from ....protocol.contract.footprint import disk_mb
from ....protocol.contract.money import largest_deposit
from ....protocol.contract.pools import PROGRAM_POOLS, pools_for, precision_of, runs_on_slots
from ....protocol.evidence.ranking import AwardAudit
from ....protocol.job_kinds import kind_of_pool, traits
from ....protocol.limits import trade as limits
from ....protocol.messages.trade import Announce, Decline, Reason
from ....protocol.ports.compute import Compute
from ....protocol.precision import PRECISIONS
from ....protocol.slots import DeviceSlot, SlotKind, main_slot
from ....protocol.units import JobId, JobKind, Precision
from ...wire.wire import Wire
from .leases import Group, Lease, Leases, slots_needed
from .quoting import Offer
from .throughput import Throughput


@dataclass(slots=True)
class SlotLeaser:
    """Chooses the slots for a job, and holds them from its award until its last unit is computed.

    `offer` returns what a group of slots currently sells in a pool. `throughput` is the throughput of the main slot.
    """

    wire: Wire
    compute: Compute
    offer: Callable[[bytes, Group], Offer]
    throughput: Throughput
    config: Config
    hosted_kinds: tuple[JobKind, ...] = ()  # The kinds that extensions run, each in a pool of its own.
    tolerated_slowdown: int = 1  # How many times slower than a pool's jurors a slot may be, and still work in it.
    sharing_obstacle: Callable[[bytes], Decline | None] = lambda pool: None  # see `SlotSharing.obstacle`
    on_award_taken: Callable[[], None] = lambda: None
    leases: Leases = field(default_factory=Leases)
    _throughputs: dict[tuple[SlotKind, bytes], Throughput] = field(default_factory=dict)
    _measurements: dict[tuple[bytes, Precision], int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        first_slot = main_slot(self.compute.slots)
        self._throughputs[first_slot.kind, first_slot.fingerprint] = self.throughput
        self.throughput_of(first_slot)

    @property
    def active_leases(self) -> dict[JobId, Lease]:
        """The leases of all jobs that are in their trial or running."""
        return self.leases.by_job

    @property
    def busy(self) -> bool:
        return bool(self.active_leases)

    def count_slots(self) -> tuple[int, int]:
        """Return the number of working slots, and how many of them are busy."""
        slots = [slot for slot in self.compute.slots if not slot.failure]
        return len(slots), sum(not self.leases.is_free((slot,)) for slot in slots)

    @property
    def free_at_ms(self) -> int:
        """The Unix time at which a slot should become free if all run jobs of at least LONG_WORK_MS, or else 0."""
        return self.leases.free_at_ms(self.compute.slots)

    @property
    def pools(self) -> tuple[bytes, ...]:
        """The pools in which this node can work now: float32, its models' pools, and those its slots qualify for."""
        base_pools = (*self.compute.pools, *(traits(kind).pool for kind in self.hosted_kinds))
        if PROGRAM_POOLS.keys().isdisjoint(base_pools):
            return base_pools
        qualified = {pool for slot in self.compute.slots if not slot.failure for pool in self.pools_of(slot)}
        return tuple(dict.fromkeys((*base_pools, *(pool for pool in PROGRAM_POOLS if pool in qualified))))

    def throughput_of(self, slot: DeviceSlot) -> Throughput:
        """Return a slot's throughput record, updated with its measurements. Slots with equal hardware share one."""
        if (slot.kind, slot.fingerprint) not in self._throughputs:
            model = "-" + slot.fingerprint.hex()[:16]
            throughput = Throughput(
                self.throughput.journal, self.throughput.clock, self.throughput.assumed, slot.kind, model
            )
            self._throughputs[slot.kind, slot.fingerprint] = throughput
        throughput = self._throughputs[slot.kind, slot.fingerprint]
        for precision in PRECISIONS:
            measured = slot.mflop_per_s.get(precision)
            if measured and (slot.fingerprint, precision) not in self._measurements:
                self._measurements[slot.fingerprint, precision] = measured
                if not (throughput.is_measured(precision) and throughput.baseline(precision) == measured):
                    throughput.measured(measured, precision)
        return throughput

    def pools_of(self, slot: DeviceSlot) -> tuple[bytes, ...]:
        """Return the pools in which a slot works."""
        return self.juror_pools_of(slot, self.tolerated_slowdown)

    def can_work_in(self, pool: bytes, slot: DeviceSlot) -> bool:
        """Return whether a slot takes a pool's jobs. An extension runs its kind only on this machine."""
        return not slot.host if kind_of_pool(pool) else pool in self.pools_of(slot)

    def juror_pools_of(self, slot: DeviceSlot, speedup: int = 1) -> tuple[bytes, ...]:
        throughput = self.throughput_of(slot)
        return pools_for({name: speedup * throughput.baseline(name) for name in PRECISIONS if name in slot.precisions})

    def groups(self, pool: bytes, count: int = 1) -> list[Group]:
        """Return the groups of slots that could run a job, free ones first and then by throughput.

        Language models run on the main slot, so other jobs take that slot last.
        """
        slots = self.compute.slots
        if not runs_on_slots(pool):
            return [(main_slot(slots),)]
        precision = precision_of(pool) or "float32"
        capable_slots = [slot for slot in slots if not slot.failure and self.can_work_in(pool, slot)]
        groups = self.leases.groups(capable_slots, count)
        model_slot = main_slot(slots) if len(self.compute.pools) > 1 else None

        def rank(group: Group) -> tuple[bool, int, bool]:
            return not self.leases.is_free(group), -self.throughput_of(group[0]).current(precision), model_slot in group

        return sorted(groups, key=rank)

    def group_of(self, job: JobId) -> Group:
        """Return a job's leased slots that still exist, or the main slot if there are none."""
        slots = self.compute.slots
        lease = self.active_leases.get(job)
        return tuple(slot for slot in slots if lease is not None and slot.name in lease.slots) or (main_slot(slots),)

    def take(self, job: JobId, kind: str, pool: bytes) -> bool:
        """Lease a free slot to a job, and return whether it has one.

        A job may do this again after releasing its slot.
        """
        for group in self.groups(pool):
            self._lease(job, group, kind, pool)
        return job in self.active_leases

    def take_award(self, award: AwardAudit) -> bool:
        """Lease the fastest free slots that fit an awarded job, and reserve its disk space and its stake."""
        announce = award.announce
        terms = award.terms

        def misfit(group: Group) -> tuple[bool, bool, bool]:
            offer = self.offer(announce.pool, group)
            return bool(offer.away), announce.device not in ("", offer.device), announce.memory_mb > offer.memory_mb

        groups = self.groups(announce.pool, slots_needed(announce))
        for group in sorted(groups, key=misfit):
            if lease := self._lease(award.job, group, announce.kind, announce.pool):
                lease.disk_mb = disk_mb(
                    announce.kind, announce.data_mb, announce.state_mb, announce.units, announce.saved_mb or 0
                )
                lease.memory_mb = announce.memory_mb if precision_of(announce.pool) else 0
                lease.stake = largest_deposit(terms, self.config)
                self.on_award_taken()
        return award.job in self.active_leases

    def take_for_prompt(self, job: JobId, kind: JobKind, pool: bytes) -> bool:
        """Return whether a conversation may begin a response. Its lease does not suffice once a job wants the slot."""
        return not self.sharing_obstacle(pool) and self.take(job, kind, pool)

    def _lease(self, job: JobId, group: Group, kind: str, pool: bytes) -> Lease | None:
        if job in self.active_leases or not self.is_free_for(kind, pool, group):
            return None
        for lease in self.leases.on(group[0]).values():
            lease.was_shared = True
        self.active_leases[job] = Lease(
            tuple(slot.name for slot in group),
            model_pool=pool if traits(kind).is_interactive else b"",
            granted_at_ms=self.wire.clock.unix_ms(),
        )
        return self.active_leases[job]

    def is_free_for(self, kind: str, pool: bytes, group: Group) -> bool:
        return (
            not self.conversation_obstacle(pool, group) if traits(kind).is_interactive else self.leases.is_free(group)
        )

    def conversation_obstacle(self, pool: bytes, group: Group) -> Decline | None:
        model = self.offer(pool, group).model
        if not self.leases.has_room_for_conversation(pool, 1 if model is None else model.at_once):
            return Decline(Reason.BUSY, "the model is busy with other conversations")
        return self.sharing_obstacle(pool)

    def leave(self, job: JobId) -> None:
        """Release a job's slots."""
        self.leases.release(job)

    def observe(self, job: JobId, units: int) -> None:
        """Update the throughput estimate from the `units` that a job has completed without interruption."""
        group = self.group_of(job)
        lease = self.active_leases.get(job)
        if lease is not None and lease.announce is not None and len(lease.slots) == 1 and not lease.was_shared:
            self.throughput_of(group[0]).observe_job(
                lease.announce, units, self.wire.clock.monotonic_ms() - lease.began_ms
            )

    def begin(self, job: JobId, announce: Announce, work_ms: int) -> None:
        """Record that a job's contract has started and is expected to take `work_ms`."""
        lease = self.active_leases.get(job)
        if lease is None or traits(announce.kind).is_interactive:  # A conversation lasts as long as its buyer wants.
            return
        lease.announce = announce
        lease.began_ms = self.wire.clock.monotonic_ms()
        if work_ms >= limits.LONG_WORK_MS:
            lease.free_at_ms = self.wire.clock.unix_ms() + work_ms
