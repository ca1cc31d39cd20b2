"""Decides whether a failed work session should be retried later, or in a plainer mode. See `WorkSession`."""

from __future__ import annotations

from dataclasses import dataclass

from ...protocol.errors import DeviceBusy, DeviceFailed, ExecutionFailed
from ...protocol.limits.shared import MICRO
from ...protocol.ports.compute import ComputeMode
from ..device.failures import UnexplainedFailure
from .capacity import SlotCapacity

MEMORY_SLACK_BYTES = 500 * MICRO  # a CUDA context or a desktop changes the free memory by this much


@dataclass(frozen=True, slots=True)
class FreeMemory:
    """The memory that a job could have: on an idle machine, when its session began, and after its process ended."""

    idle_bytes: int
    start_bytes: int
    end_bytes: int

    def is_worth_waiting(self, needed_bytes: int, mode: ComputeMode) -> bool:
        """Return whether other programs are why a job ran out of memory. `needed_bytes` is 0 if it is unknown.

        If the job should have fitted beside them, a plainer mode comes first, because they may never end.
        """
        free_bytes = min(self.start_bytes, self.end_bytes)
        if free_bytes < needed_bytes:
            return needed_bytes <= self.idle_bytes
        if self.end_bytes < self.start_bytes - MEMORY_SLACK_BYTES:
            return True  # The next session plans with what is left.
        is_shared = free_bytes < self.idle_bytes - MEMORY_SLACK_BYTES
        return is_shared and (mode is ComputeMode.PLAIN or not needed_bytes)


class FailureDiagnosis:
    """Classifies the failures of one session. Create it before the session loads its order."""

    def __init__(self, capacities: list[SlotCapacity], mode: ComputeMode) -> None:
        self._capacities = capacities
        self._mode = mode
        self._start_slots = [capacity.slot() for capacity in capacities]

    def error_for(self, error: ExecutionFailed, needed_bytes: int) -> ExecutionFailed:
        """Return the error to raise. `needed_bytes` is the least memory that the order needs on each device."""
        if error.is_out_of_memory:
            for capacity, start_slot in zip(self._capacities, self._start_slots, strict=True):
                capacity.refresh()
                slot = capacity.slot()
                if slot.kind == "cuda" and "CU" not in str(error):  # Neither CUDA nor its libraries: the host's RAM.
                    sizes_mb = slot.idle_ram_mb, start_slot.ram_mb, slot.ram_mb
                    needed_bytes = 0
                else:
                    sizes_mb = slot.idle_memory_mb, start_slot.memory_mb, slot.memory_mb
                memory = FreeMemory(*(size * MICRO for size in sizes_mb))
                if memory.is_worth_waiting(needed_bytes, self._mode):
                    return DeviceBusy(f"other programs leave {min(sizes_mb)} of {sizes_mb[0]} MB free: {error}")
        if isinstance(error, UnexplainedFailure) and self._start_slots[0].kind == "cuda":
            return DeviceFailed(error.message, fix=error.fix, is_out_of_memory=error.is_out_of_memory)
        return error
