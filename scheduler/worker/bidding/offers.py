"""Describes what a node sells right now: the offer behind each bid, and the capability record that it gossips."""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Mapping
from dataclasses import dataclass, field, replace

from .... import __version__
from ....protocol.contract.pools import precision_of
from ....protocol.job_kinds import INTERACTIVE_KINDS, kind_of_pool
from ....protocol.limits.compute import MODELS_OFFERED_MAX
from ....protocol.limits.presence import SLOT_GROUPS_MAX
from ....protocol.limits.shared import MICRO
from ....protocol.limits.trade import POOL_MIN_JURORS, REFERENCE_MFLOP_PER_S, UPLINK_DEFAULT_BYTES_PER_S
from ....protocol.messages.fields import COUNT_MAX
from ....protocol.messages.presence import Capability, ModelOffer, SlotGroup
from ....protocol.ports.compute import ComputeMode
from ....protocol.ports.price_rule import PriceRule
from ....protocol.slots import DeviceSlot, SlotKind, SlotStatus, device_text, judging_mb, main_slot
from ....protocol.units import NodeId, base58
from ...data.service import DataService
from .leaser import SlotLeaser
from .leases import Group
from .quoting import Offer


@dataclass(frozen=True, slots=True)
class NodeSettings:
    """The operator's settings for a node. Amounts are in micro-CYX."""

    bootstrap: tuple[str, ...] = ()
    region: str = ""
    display_name: str = ""
    rate_micro_per_s: int = 20_000
    mflop_per_s: int = REFERENCE_MFLOP_PER_S  # The assumed training throughput until it has been measured.
    stake: int = 300 * MICRO  # registering as a juror locks 100 CYX; the rest covers the deposits of claims
    stake_grows: bool = False  # Whether test money and earnings may be added to the stake.
    provider: bool = True  # False for a node that only verifies.
    judges_least: int = POOL_MIN_JURORS
    uplink_bytes_per_s: int = 0  # 0 if not configured.
    checkpoints_bytes: int = 0  # The disk limit for all slots together, or 0 for no limit.
    compute_mode: ComputeMode = ComputeMode.TUNED  # The mode in which every job begins.
    allowed_buyers: tuple[NodeId, ...] = ()  # The buyers that get no cooldown after a refused claim.
    price_rule: PriceRule | None = None  # None prices each job by `rate_micro_per_s`.
    cost_micro_per_s: int | None = None  # What a slot costs to run, which only a rule reads. None means the rate.


@dataclass(slots=True)
class OfferSource:
    """Builds a node's offers and capability record. `leaser` is assigned later, since it depends on this object."""

    settings: NodeSettings
    data: DataService
    serves_models: bool
    shortage: Callable[[], str]  # Returns why a job waits for disk or memory. The node does not bid meanwhile.
    leaser: SlotLeaser = field(init=False)
    private_pools: dict[bytes, Container[NodeId]] = field(default_factory=dict, init=False)  # see `Bidder`
    away: str = ""  # The reason why the node accepts no work, or empty if it does.
    finishing: str = ""  # The reason why the node only finishes the jobs that have begun.
    needs_owner: Collection[str] = field(default=(), init=False)  # the slots that only the owner can resume
    paused: Mapping[str, str] = field(default_factory=dict)  # The reason for each paused slot, by slot name.
    is_leaving: bool = False  # The node is shutting down, so it does not even queue a job.
    queue_ends_at_ms: Callable[[], int] = lambda: 0

    @property
    def uplink_bytes_per_s(self) -> int:
        """The upload rate that bids assume: the configured one, else the measured one, else a cautious default."""
        measured = main_slot(self.leaser.compute.slots).uplink_bytes_per_s
        return self.settings.uplink_bytes_per_s or measured or UPLINK_DEFAULT_BYTES_PER_S

    def offer(self, pool: bytes, group: Group) -> Offer:
        """Return what a group of slots currently offers in a pool."""
        slot = group[0]
        own_kind = kind_of_pool(pool)
        precision = "float32" if own_kind else precision_of(pool)
        hubs = self.data.hub.hubs
        offers = self.leaser.compute.offers() if self.serves_models else ()
        model = next((model_offer for model_offer in offers if pool in model_offer.pools), None)
        kinds = ("train", "predict") if precision else ("infer", *(INTERACTIVE_KINDS if model else ()))
        return Offer(
            kinds=frozenset((own_kind,) if own_kind else kinds),
            memory_mb=min(member.memory_mb for member in group) if precision else slot.judging_mb,
            disk_mb=self._disk_for(group),
            away=self.pause_reason(group) or self.shortage(),
            mflop_per_s=self.leaser.throughput_of(slot).current(precision) if precision else REFERENCE_MFLOP_PER_S,
            rate_micro_per_s=self.settings.rate_micro_per_s,
            region=self.settings.region,
            model=model,
            host_memory_mb=slot.ram_mb,
            device=slot.kind,
            uplink_bytes_per_s=self.uplink_bytes_per_s,
            uses_hub=bool(hubs),
            has_hub_token=any(hub.has_token for hub in hubs),
        )

    def offer_at_turn(self, pool: bytes, group: Group, queued_mb: int) -> Offer:
        """Return what a group of slots will offer once no other job, game or pause holds it.

        `queued_mb` is the data of the jobs in the queue, which leaves the disk after them.
        """
        return replace(
            self.offer(pool, group),
            memory_mb=min(slot.idle_memory_mb for slot in group),
            host_memory_mb=group[0].idle_ram_mb,
            disk_mb=min(self.disk_at_turn_mb + queued_mb, self._disk_share_mb(group)),
            away=self.away if self.is_leaving else self.shortage(),
        )

    @property
    def disk_at_turn_mb(self) -> int:
        """The free disk space, plus that of the base models that other jobs hold."""
        return min(COUNT_MAX, self._disk_mb + self.data.weights.reserved_bytes // MICRO)

    def capability(self, sequence: int, now_ms: int) -> Capability:
        """Return the capability record that this node publishes."""
        leaser = self.leaser
        compute = self.leaser.compute
        working = (slot for slot in compute.slots if not slot.failure)
        slot = max(working, key=lambda slot: leaser.throughput_of(slot).mflop_per_s, default=main_slot(compute.slots))
        throughput = leaser.throughput_of(slot)
        return Capability(
            sequence=sequence,
            sent_at_ms=now_ms,
            execution_class=compute.pools[0],
            version=__version__,
            device=slot.kind,
            free_at_ms=max(leaser.free_at_ms, self.queue_ends_at_ms()),
            sandbox=compute.description.get("sandbox", "none")[:64],
            memory_mb=judging_mb(compute.slots),
            region=self.settings.region,
            rate_micro_per_s=self.settings.rate_micro_per_s,
            mflop_per_s=throughput.mflop_per_s,
            bf16_mflop_per_s=throughput.current("bf16") if "bf16" in slot.precisions else 0,
            disk_mb=self.disk_at_turn_mb,
            uplink_kb_per_s=self.uplink_bytes_per_s // 1_000,
            addresses=leaser.wire.transport.addresses(),
            models=self.public_models(),
            display_name=self.settings.display_name,
            hardware=self.hardware(),
            judge_only=not self.settings.provider,
        )

    def public_models(self) -> tuple[ModelOffer, ...]:
        """Return the offers to advertise, which exclude the models that buyers have requested."""
        private_pools = self.private_pools.keys()
        offers = self.leaser.compute.offers()
        return tuple(offer for offer in offers if private_pools.isdisjoint(offer.pools))[:MODELS_OFFERED_MAX]

    def hardware(self) -> tuple[SlotGroup, ...]:
        """Return a public summary of the slots, GPUs first, without host names, jobs or pause reasons."""
        groups: dict[tuple[SlotKind, str], list[DeviceSlot]] = {}
        for slot in sorted(self.leaser.compute.slots, key=lambda slot: slot.kind != "cuda"):
            groups.setdefault((slot.kind, slot.model[:64]), []).append(slot)
        return tuple(
            SlotGroup(
                kind=kind,
                model=model,
                slots=len(slots),
                memory_mb=min(COUNT_MAX, max(slot.unshared_memory_mb for slot in slots)),
                busy=sum(bool(self.leaser.leases.on(slot)) for slot in slots),
                paused=sum(bool(slot.failure or self.pause_reason((slot,))) for slot in slots),
            )
            for (kind, model), slots in groups.items()
        )[:SLOT_GROUPS_MAX]

    def activity(self) -> object:
        """Return a cheap value that changes whenever a slot becomes busy, free or paused."""
        return frozenset(self.leaser.active_leases), bool(self.away or self.finishing), frozenset(self.paused)

    def slot_status(self) -> tuple[SlotStatus, ...]:
        """Return the detailed status of each slot, for the node's owner."""
        return tuple(
            SlotStatus(
                name=slot.name,
                kind=slot.kind,
                device=device_text(slot),
                gpu_id=slot.gpu_id,
                cores=slot.cores,
                host=slot.host,
                ram_free_mb=slot.ram_mb,
                ram_reserved_mb=slot.reserved_ram_mb,
                vram_free_mb=slot.vram_mb,
                vram_reserved_mb=slot.reserved_vram_mb,
                mflop_per_s=0 if slot.failure else self.leaser.throughput_of(slot).mflop_per_s,
                jobs=tuple(map(base58, self.leaser.leases.on(slot))),
                utilization=slot.utilization,
                paused=slot.failure or self.pause_reason((slot,)),
            )
            for slot in self.leaser.compute.slots
        )

    def slots_awaiting_rules(self) -> set[str]:
        """Return the paused slots that resume by themselves, once the owner's rules allow it."""
        usable_slots = {slot.name for slot in self.leaser.compute.slots if not (slot.failure or self.away)}
        return usable_slots.intersection(self.paused).difference(self.needs_owner)

    def pause_reason(self, group: Group) -> str:
        return self.away or next((self.paused[slot.name] for slot in group if slot.name in self.paused), self.finishing)

    @property
    def _disk_mb(self) -> int:
        return min(COUNT_MAX, self.data.store.room() // MICRO)

    def _disk_share_mb(self, group: Group) -> int:
        if not self.settings.checkpoints_bytes:
            return COUNT_MAX
        return self.settings.checkpoints_bytes * len(group) // max(1, len(self.leaser.compute.slots)) // MICRO

    def _disk_for(self, group: Group) -> int:
        """Return the disk space in MB that a group of slots may use.

        Reservations on other slots are added to the group's share, because the quoter subtracts them again.
        """
        share_mb = self._disk_share_mb(group)
        other_leases = (lease for lease in self.leaser.active_leases.values() if group[0].name not in lease.slots)
        return min(self._disk_mb, share_mb + sum(lease.disk_mb for lease in other_leases))
