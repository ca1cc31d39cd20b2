"""Which job has which slots, and what else it has reserved: disk, and stake. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import takewhile

from ...protocol.limits.conversation import TALKS_MAX
from ...protocol.messages.trade import Announce
from ...protocol.slots import DeviceSlot, Placement, main_slot
from ...protocol.units import JobId

Group = tuple[DeviceSlot, ...]  # the slots of one job


def slots_needed(announce: Announce) -> int:
    """How many slots a job leases together."""
    return announce.ranks if announce.kind == "train" else 1


@dataclass(slots=True)
class Lease:
    """From the award until the last unit is computed."""

    slots: tuple[str, ...]
    at_once: int = 1  # jobs that may share the slots while this is one of them
    disk_mb: int = 0
    stake: int = 0  # for the deposit of its claims
    announce: Announce | None = None  # known once the contract has started
    began_ms: int = 0
    free_at_ms: int = 0  # when long work should end, Unix time


@dataclass(slots=True)
class Leases:
    """`held` is in the order of the awards."""

    held: dict[JobId, Lease] = field(default_factory=dict)

    def on(self, slot: DeviceSlot) -> dict[JobId, Lease]:
        return {job: lease for job, lease in self.held.items() if slot.name in lease.slots}

    def is_free(self, group: Group, at_once: int = 1) -> bool:
        """For one more job. Only conversations share a slot, as many as their model serves concurrently."""
        leases = [lease for slot in group for lease in self.on(slot).values()]
        return len(leases) < min(at_once, TALKS_MAX, *(lease.at_once for lease in leases))

    def before(self, job: JobId) -> list[Lease]:
        """The leases that have priority over a job: of two awards that do not both fit, the first one is taken."""
        return [self.held[other] for other in takewhile(lambda other: other != job, self.held)]

    def groups(self, slots: Iterable[DeviceSlot], count: int) -> list[Group]:
        """The groups of `count` equal slots that a job could have now or later, free ones first."""
        alike = dict[tuple[str, bytes, str], list[DeviceSlot]]()
        for slot in sorted(slots, key=lambda slot: (bool(self.on(slot)), -slot.memory_mb)):
            if count == 1 or slot.runs_ranks:
                alike.setdefault((slot.kind, slot.fingerprint, slot.host), []).append(slot)
        found = [
            tuple(equal[start : start + count])
            for equal in alike.values()
            for start in range(0, len(equal) - count + 1, count)
        ]
        return sorted(found, key=lambda group: not self.is_free(group))

    def free_at_ms(self, slots: Sequence[DeviceSlot]) -> int:
        """When a slot should be free again, if all of them do long work; else 0."""
        ends = [[lease.free_at_ms for lease in self.on(slot).values()] for slot in slots if not slot.failure]
        return min((max(each, default=0) for each in ends), default=0)

    def place(self, job: JobId, slots: Sequence[DeviceSlot], fingerprint: bytes, count: int) -> Placement:
        """Where the next session of a running contract goes. Its lease, if it has one, moves there.

        Best are working slots that reproduce its fingerprint; among them its own, then free ones. So it shares a slot
        with another job only to save its states, or when there is no other.
        """
        lease = self.held.get(job)

        def preference(group: Group) -> tuple[bool, bool, bool, bool]:
            is_own = lease is not None and all(slot.name in lease.slots for slot in group)
            first = group[0]
            return first.reproduces(fingerprint), is_own, self.is_free(group), first.fingerprint == fingerprint

        working = [slot for slot in slots if not slot.failure]
        own = tuple(slot for slot in working if lease is not None and slot.name in lease.slots)
        found = [*([own] if len(own) == count else []), *(self.groups(working, count) or self.groups(working, 1))]
        names = tuple(slot.name for slot in max(found, key=preference, default=(main_slot(slots),)))
        if lease is not None:
            lease.slots = names
        return Placement(names, fingerprint)
