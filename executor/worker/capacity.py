"""The memory of a node's device slot, divided between jobs and judging."""

from __future__ import annotations

from ...protocol.limits.shared import MICRO
from ...protocol.slots import DeviceSlot
from ..device.graphics import cards
from ..device.memory import host_memory


class SlotCapacity:
    """Measures a slot. Half of the machine's RAM is for jobs and half for judging, so neither starves the other."""

    def __init__(self, device: str, fingerprint: bytes) -> None:
        self._device, self._fingerprint = device, fingerprint
        self.mflop_per_s = dict[str, int]()

    def slot(self) -> DeviceSlot:
        """As it is right now."""
        ram, devices = host_memory(), (self._device,)
        half_mb = ram.total_bytes // 2 // MICRO
        ram_mb = min(half_mb, ram.free_bytes // MICRO)
        if self._device == "cpu":
            return DeviceSlot("cpu", devices, ram_mb, half_mb, 0, self._fingerprint, dict(self.mflop_per_s))
        gpu = cards()[0]
        total, used = gpu.memory_bytes or 0, gpu.memory_used_bytes or 0
        vram_mb = (total - used) // MICRO
        return DeviceSlot("cuda", devices, ram_mb, total // MICRO, vram_mb, self._fingerprint, dict(self.mflop_per_s))
