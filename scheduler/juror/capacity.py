"""Decides which jobs a juror can verify at the moment, given other programs' memory and its owner's pauses."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

import trio

from ...protocol.contract.accounts import Terms
from ...protocol.contract.pools import is_large, precision_of
from ...protocol.ports.compute import Compute
from ...protocol.slots import DeviceSlot, judging_mb, judging_slots


@dataclass(slots=True)
class JudgingCapacity:
    """The memory that a node registers and verifies with. `changed` is set and replaced at each pause or resume."""

    compute: Compute
    paused_slots: frozenset[str] = frozenset()
    paused_gpus: frozenset[str] = frozenset()
    changed: trio.Event = field(default_factory=trio.Event)

    def set_paused(self, slots: Collection[str]) -> None:
        """Stop verifying on the GPUs among these slots, and allow all others again."""
        if frozenset(slots) != self.paused_slots:
            self.paused_slots = frozenset(slots)
            self.paused_gpus = self.paused_slots & {slot.name for slot in self.compute.slots if slot.kind == "cuda"}
            self.changed.set()
            self.changed = trio.Event()

    def memory_mb(self, pool: bytes, *, cpu_fallback: bool = True) -> int:
        """Return the memory of the largest job that the node can verify in a pool now, or 0 if there is none."""
        slots = judging_slots(self.compute.slots, precision_of(pool))
        return max((self._slot_mb(slot, pool, cpu_fallback) for slot in slots), default=0)

    def obstacle(self, terms: Terms, *, cpu_fallback: bool = True) -> str:
        """Return why a job that fits this machine cannot be verified now, or an empty string."""
        memory_mb = self.memory_mb(terms.pool, cpu_fallback=cpu_fallback)
        if memory_mb >= min(terms.memory_mb, judging_mb(self.compute.slots, precision_of(terms.pool))):
            return ""
        if self.paused_gpus:
            return "the juror's owner has paused its GPU"
        return f"other programs leave the juror {memory_mb} MB, and the job needs {terms.memory_mb} MB"

    def has_free_memory(self, terms: Terms) -> bool:
        """Return whether a job fits beside all that runs now, including the node's own jobs."""
        slots = judging_slots(self.compute.slots, precision_of(terms.pool))
        return any(slot.memory_mb >= terms.memory_mb for slot in slots if slot.name not in self.paused_gpus)

    def _slot_mb(self, slot: DeviceSlot, pool: bytes, cpu_fallback: bool) -> int:
        device_mb = 0 if slot.name in self.paused_gpus else slot.judging_mb
        if precision_of(pool) is None:  # A loaded language model would count as another program's memory.
            return device_mb
        if slot.spare_judging_mb is not None:
            device_mb = min(device_mb, slot.spare_judging_mb)
        return device_mb if is_large(pool) or not cpu_fallback else max(device_mb, slot.cpu_judging_mb)
