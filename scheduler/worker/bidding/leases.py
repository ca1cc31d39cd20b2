"""Pure bookkeeping of the slots, disk space and stake that each job has reserved.

A job keeps its memory until its claim is approved, unless it pauses. If the next job took it, a replay for a juror
could fail.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import takewhile

from ....protocol.job_kinds import traits
from ....protocol.limits.conversation import CONVERSATIONS_MAX
from ....protocol.messages.trade import Announce
from ....protocol.slots import DeviceSlot, Placement, main_slot
from ....protocol.units import JobId

Group = tuple[DeviceSlot, ...]  # the slots of one job


def slots_needed(announce: Announce) -> int:
    """Return the number of slots that a job needs at the same time."""
    return announce.ranks if announce.kind == "train" else 1


@dataclass(slots=True)
class Lease:
    """The resources that a job holds from its award until its last unit is computed."""

    slots: tuple[str, ...]
    model_pool: bytes = b""  # The pool of a conversation's model, or empty for any other job.
    is_for_models: bool = False  # An evaluation holds the slot, for conversations that have leases of their own.
    memory_mb: int = 0  # The announced memory of a training or a prediction.
    disk_mb: int = 0
    stake: int = 0  # Stake reserved for the deposits of the job's claims.
    announce: Announce | None = None  # known once the contract has started
    began_ms: int = 0
    granted_at_ms: int = 0  # Unix time
    free_at_ms: int = 0  # when long work should end, Unix time
    was_shared: bool = False  # A conversation has run beside the job, so its duration does not show the throughput.

    @property
    def is_conversation(self) -> bool:
        return bool(self.model_pool)


@dataclass(slots=True)
class Leases:
    """All leases of a node, in the order of their awards."""

    by_job: dict[JobId, Lease] = field(default_factory=dict)
    reserved: set[str] = field(default_factory=set)  # The slots for which a job of the queue is waiting.
    on_release: Callable[[], None] = lambda: None

    def release(self, job: JobId) -> None:
        """Give a job's slots, if it holds any, to the next job."""
        if self.by_job.pop(job, None) is not None:
            self.on_release()

    def on(self, slot: DeviceSlot) -> dict[JobId, Lease]:
        return {job: lease for job, lease in self.by_job.items() if slot.name in lease.slots}

    def has_job(self, slot: DeviceSlot) -> bool:
        """Return whether anything but conversations holds a slot."""
        return any(not lease.is_conversation for lease in self.on(slot).values())

    def conversations(self, slots: Container[str]) -> list[JobId]:
        """Return the conversations that hold any of the slots with these names."""
        return [job for job, lease in self.by_job.items() if lease.is_conversation and lease.slots[0] in slots]

    def is_free(self, group: Group) -> bool:
        """Return whether a group can take a job that is not a conversation."""
        return not any(slot.name in self.reserved or self.on(slot) for slot in group)

    def has_room_for_conversation(self, pool: bytes, concurrency: int) -> bool:
        """Return whether a model has fewer than `concurrency` conversations, and the node fewer than its limit."""
        pools = [lease.model_pool for lease in self.by_job.values() if lease.is_conversation]
        return pools.count(pool) < concurrency and len(pools) < CONVERSATIONS_MAX

    def before(self, job: JobId) -> list[Lease]:
        """Return the leases that were awarded before this job's, and so have priority for disk space and stake."""
        return [self.by_job[other] for other in takewhile(lambda other: other != job, self.by_job)]

    def groups(self, slots: Iterable[DeviceSlot], count: int) -> list[Group]:
        """Return the groups of `count` identical slots that a job could use now or later, free ones first."""
        slots_by_hardware = dict[tuple[str, bytes, str], list[DeviceSlot]]()
        for slot in sorted(slots, key=lambda slot: (bool(self.on(slot)), -slot.memory_mb)):
            if count == 1 or slot.runs_ranks:
                slots_by_hardware.setdefault((slot.kind, slot.fingerprint, slot.host), []).append(slot)
        candidates = [
            tuple(identical_slots[start : start + count])
            for identical_slots in slots_by_hardware.values()
            for start in range(0, len(identical_slots) - count + 1, count)
        ]
        return sorted(candidates, key=lambda group: not self.is_free(group))

    @property
    def has_open_ended_job(self) -> bool:
        """Whether the time of a lease is only a limit, so that nobody knows when it ends."""
        announces = (lease.announce for lease in self.by_job.values())
        return any(announce is not None and traits(announce.kind).counts_seconds for announce in announces)

    def free_at_ms(self, slots: Sequence[DeviceSlot]) -> int:
        """Return the Unix time at which a slot should become free if all run long jobs, or else 0."""
        ends = [[lease.free_at_ms for lease in self.on(slot).values()] for slot in slots if not slot.failure]
        return min((max(slot_ends, default=0) for slot_ends in ends), default=0)

    def place(self, job: JobId, slots: Sequence[DeviceSlot], fingerprint: bytes, count: int) -> Placement:
        """Choose the slots for a running contract's next session, and move its lease there if it has one.

        Working slots that reproduce the job's fingerprint are preferred, and among them its own, then free ones. A job
        therefore shares a slot only to keep its states reproducible, or when no other slot is left.
        """
        lease = self.by_job.get(job)

        def preference(group: Group) -> tuple[bool, bool, bool, bool]:
            is_own = lease is not None and all(slot.name in lease.slots for slot in group)
            first = group[0]
            return first.reproduces(fingerprint), is_own, self.is_free(group), first.fingerprint == fingerprint

        working = [slot for slot in slots if not slot.failure]
        leased_slots = tuple(slot for slot in working if lease is not None and slot.name in lease.slots)
        candidates = [
            *([leased_slots] if len(leased_slots) == count else []),
            *(self.groups(working, count) or self.groups(working, 1)),
        ]
        names = tuple(slot.name for slot in max(candidates, key=preference, default=(main_slot(slots),)))
        if lease is not None:
            lease.slots = names
        return Placement(names, fingerprint)
