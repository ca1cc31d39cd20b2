"""Device slots: the hardware that a node leases to one job at a time, as it was measured."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal

SlotKind = Literal["cpu", "cuda"]
SLOT_MEMORY_MIN_MB = 1_024  # the minimum memory that a training job announces


@dataclass(frozen=True, slots=True)
class DeviceSlot:
    """One GPU, or a group of CPU cores, at the moment of reading. Memory is in MB of 10^6 bytes.

    `ram_mb` and `vram_mb` are what a new job could have now, so they change from one reading to the next. `judging_mb`
    and the capacities follow from the size of the machine alone.
    """

    kind: SlotKind
    devices: tuple[str, ...]  # as torch names them in the slot's sandbox: ("cpu",) or ("cuda:0",)
    ram_mb: int
    judging_mb: int  # the memory of the largest job that this node verifies
    vram_mb: int = 0  # includes that of idle language models, which are unloaded on demand
    fingerprint: bytes = b""  # slots with equal fingerprints compute equal bits; empty where that holds for all
    mflop_per_s: Mapping[str, int] = field(default_factory=dict)  # by precision; one that is missing is not measured
    precisions: tuple[str, ...] = ("float32",)  # the precisions in which it computes and verifies jobs
    uplink_bytes_per_s: int = 0  # 0: not measured
    utilization: float | None = None  # share of the last second in which it computed; None where unreadable
    name: str = "cpu0"  # unique within the node
    model: str = ""  # the GPU model
    gpu_id: str = ""  # as CUDA_VISIBLE_DEVICES takes it
    cores: tuple[int, ...] = ()  # the logical CPUs that its jobs are pinned to; empty: any
    threads: int = 1
    host: str = ""  # the machine that hosts the slot; empty for the node's own
    reserved_ram_mb: int = 0  # reserved by open sessions
    reserved_vram_mb: int = 0
    failure: str = ""  # why it takes no jobs; empty while it works
    also_computes: frozenset[bytes] = frozenset()  # fingerprints that it reproduces with other CPU settings
    runs_ranks: bool = True  # whether it can compute a job together with other slots
    capacity_mb: int = 0  # the device memory that a job could have if nothing else ran; 0 if it is unknown
    ram_capacity_mb: int = 0  # the RAM that a job could have then; 0 if it is unknown
    spare_judging_mb: int | None = None  # the part of `judging_mb` that other programs leave; None for all of it
    cpu_judging_mb: int = 0  # the memory of the largest job that the CPU can verify in place of this GPU
    is_released: bool = False  # the owner has taken this GPU back, so no warm worker or juror uses it

    @property
    def memory_mb(self) -> int:
        """Free memory of the device that computes: where weights, optimizer state and activations must fit."""
        return self.vram_mb if self.kind == "cuda" else self.ram_mb

    @property
    def unshared_memory_mb(self) -> int:
        """The free memory plus what this node's own sessions have reserved."""
        return self.memory_mb + (self.reserved_vram_mb if self.kind == "cuda" else self.reserved_ram_mb)

    @property
    def idle_ram_mb(self) -> int:
        """The RAM that a job would get while neither a job nor a game runs."""
        return max(self.ram_mb + self.reserved_ram_mb, self.ram_capacity_mb or self.judging_mb)

    @property
    def idle_memory_mb(self) -> int:
        """The device memory that a job would get while neither a job nor a game runs."""
        if self.kind == "cuda":
            return max(self.unshared_memory_mb, self.capacity_mb or self.judging_mb)
        return self.idle_ram_mb

    def reproduces(self, fingerprint: bytes) -> bool:
        """Return whether this slot can compute the same bits as a slot with this fingerprint."""
        return fingerprint in (b"", self.fingerprint) or fingerprint in self.also_computes


@dataclass(frozen=True, slots=True)
class Placement:
    """The slots on which a session runs. Slots that share a job have the same fingerprint and host."""

    slots: tuple[str, ...] = ()  # slot names; empty for the node's first slot
    fingerprint: bytes = b""  # the contract's hardware fingerprint, for a session that resumes or replays it


@dataclass(frozen=True, slots=True)
class JobDemand:
    """What trainings and predictions need of a slot that they share with language models."""

    memory_mb: int = 0  # the announced device memory of the job that holds the slot
    is_starting: bool = False  # that job has not passed its trial, so its memory is not measured yet
    is_waiting_for_memory: bool = False  # a queued job could start if more memory were free


@dataclass(frozen=True, slots=True)
class SlotStatus:
    """A slot as its owner sees it. All fields are plain JSON values."""

    name: str
    kind: SlotKind
    device: str  # the GPU's model, or the CPU cores
    gpu_id: str
    cores: tuple[int, ...]
    host: str
    ram_free_mb: int
    ram_reserved_mb: int
    vram_free_mb: int
    vram_reserved_mb: int
    mflop_per_s: int  # in float32, as bids assume it
    jobs: tuple[str, ...]  # in base58; at most one is not a conversation
    utilization: float | None
    paused: str  # why it takes no jobs: a rule of the owner, or a failure; empty while it does


NO_SLOT = DeviceSlot("cpu", (), ram_mb=0, judging_mb=0, name="", failure="this node has no slot at the moment")


def main_slot(slots: Sequence[DeviceSlot]) -> DeviceSlot:
    """Return the slot that represents a node where a single figure is needed: the first one that works."""
    return next((slot for slot in slots if not slot.failure), slots[0] if slots else NO_SLOT)


def judging_slots(slots: Sequence[DeviceSlot], precision: str | None = None) -> list[DeviceSlot]:
    """Return the slots that verify jobs of a precision. If any GPUs support it, only they count."""
    usable_slots = [slot for slot in slots if not slot.failure and (precision is None or precision in slot.precisions)]
    return [slot for slot in usable_slots if slot.kind == "cuda"] or usable_slots


def judging_mb(slots: Sequence[DeviceSlot], precision: str | None = None) -> int:
    """Return the memory of the largest job that a node can verify in a precision, when nothing else runs on it."""
    return max((slot.judging_mb for slot in judging_slots(slots, precision)), default=0)


def device_text(slot: DeviceSlot) -> str:
    """Describe a slot's hardware in a few words."""
    if slot.kind == "cuda":
        return slot.model or "GPU"
    if not slot.cores:
        return f"CPU, {slot.threads} thread{'s' * (slot.threads != 1)}"
    starts = [core for core in slot.cores if core - 1 not in slot.cores]
    ends = [core for core in slot.cores if core + 1 not in slot.cores]
    ranges = (str(start) if start == end else f"{start}-{end}" for start, end in zip(starts, ends, strict=True))
    return f"CPU core{'s' * (len(slot.cores) > 1)} {','.join(ranges)}"
