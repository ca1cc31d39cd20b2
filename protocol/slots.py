"""Device slots: the hardware that a node leases to one job at a time, as it was measured."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal

SlotKind = Literal["cpu", "cuda"]


@dataclass(frozen=True, slots=True)
class DeviceSlot:
    """One GPU, or a group of CPU cores, at the moment of reading. Memory is in MB of 10^6 bytes.

    `ram_mb` and `vram_mb` are what a new job could have now, so they change from one reading to the next. `judging_mb`
    follows from the size of the machine alone, because a juror pays for a transaction whenever it changes.
    """

    kind: SlotKind
    devices: tuple[str, ...]  # as torch names them: ("cpu",) or ("cuda:0",)
    ram_mb: int
    judging_mb: int  # of the largest job that this node judges
    vram_mb: int = 0
    fingerprint: bytes = b""  # slots with equal fingerprints compute equal bits; empty where that holds for all
    mflop_per_s: Mapping[str, int] = field(default_factory=dict)  # by precision; one that is missing is not measured
    precisions: tuple[str, ...] = ("float32",)  # in which it takes jobs and judges them
    uplink_bytes_per_s: int = 0  # 0: not measured
    utilization: float | None = None  # share of the last second in which the GPU computed; None where unreadable

    @property
    def memory_mb(self) -> int:
        """Free memory of the device that computes: where weights, optimizer state and activations must fit."""
        return self.vram_mb if self.kind == "cuda" else self.ram_mb


def cpu_slot(memory_mb: int) -> DeviceSlot:
    """A CPU slot that always has `memory_mb`, for work and for judging."""
    return DeviceSlot("cpu", ("cpu",), ram_mb=memory_mb, judging_mb=memory_mb)
