"""The memory of a node's device slot: what the machine has, what sessions have leased, and what is left.

Half of the RAM is for jobs and half for judging, so neither starves the other. VRAM is not divided, since a job may
need all of it: a juror takes the GPU when enough is free, and the CPU otherwise.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from ...protocol.limits.shared import MICRO
from ...protocol.precision import PRECISIONS
from ...protocol.slots import DeviceSlot
from ..device.class_digest import class_digest
from ..device.graphics import free_vram_bytes, gpu_utilization
from ..device.memory import Memory, host_memory
from .pipes import WorkerPipe
from .wire import Ready

READING_VALID_S = 1.0  # announces may come faster than the driver answers
JUDGING_VRAM_SHARE = 0.9  # the driver and CUDA's contexts take the rest
REGISTERED_STEP_MB = 250  # the kernel's figure for total memory moves a little from one boot to the next
BF16_MIN_CAPABILITY = 8.0  # older GPUs have no bf16 arithmetic


def default_memory_bytes() -> int:
    """The RAM for jobs, and as much again for judging, unless the operator names a figure."""
    return _rounded(host_memory().total_bytes // 2)


def _rounded(count: int) -> int:
    return count - count % (REGISTERED_STEP_MB * MICRO) or count


class SlotCapacity:
    """Leases a slot's memory to sessions. A lease is the session's peak in its first steps, which it needs again to
    replay states for jurors, and it lasts as long as the session's process."""

    def __init__(
        self,
        ready: Ready,
        memory_bytes: int,
        read_ram: Callable[[], Memory] = host_memory,
        read_vram: Callable[[str], int | None] = free_vram_bytes,
        read_utilization: Callable[[str], float | None] = gpu_utilization,
    ) -> None:
        self._read_utilization = read_utilization
        self._utilization: float | None = None
        self._ready, self._read_ram, self._read_vram = ready, read_ram, read_vram
        self._memory_bytes = min(memory_bytes, read_ram().total_bytes)
        self._fingerprint = class_digest(ready.description)
        self._sessions = list[WorkerPipe]()
        self._reading: tuple[float, int, int | None] | None = None
        has_bf16 = float(ready.description.get("gpu_capability", BF16_MIN_CAPABILITY)) >= BF16_MIN_CAPABILITY
        self.precisions: tuple[str, ...] = tuple(one for one in PRECISIONS if one != "bf16" or has_bf16)
        self.mflop_per_s = dict[str, int]()

    def slot(self) -> DeviceSlot:
        """As it is right now."""
        gpu = self._ready.gpu
        judging_bytes = self._memory_bytes if gpu is None else _rounded(int(JUDGING_VRAM_SHARE * gpu.total_bytes))
        return DeviceSlot(
            kind="cpu" if gpu is None else "cuda",
            devices=(self._ready.device,),
            ram_mb=self.job_ram_bytes() // MICRO,
            judging_mb=judging_bytes // MICRO,
            vram_mb=self._vram_bytes() // MICRO,
            fingerprint=self._fingerprint,
            mflop_per_s=dict(self.mflop_per_s),
            precisions=self.precisions,
            utilization=self._utilization,  # read above, with the free memory
        )

    def job_ram_bytes(self) -> int:
        """What a new job may take."""
        leased = sum(pipe.lease.ram_bytes for pipe in self._sessions if pipe.alive)
        return max(0, min(self._memory_bytes - leased, self._free()[0]))

    def judging_ram_bytes(self) -> int:
        """What a juror may take, whatever jobs have leased."""
        return min(self._memory_bytes, self._free()[0])

    @contextmanager
    def leased_to(self, pipe: WorkerPipe) -> Iterator[None]:
        """Count a session's memory."""
        self._sessions.append(pipe)
        try:
            yield
        finally:
            self._sessions.remove(pipe)
            self._reading = None

    def _vram_bytes(self) -> int:
        if (gpu := self._ready.gpu) is None:
            return 0
        leased, free = sum(pipe.lease.vram_bytes for pipe in self._sessions if pipe.alive), self._free()[1]
        # NVML does not know every GPU's memory; then what CUDA saw at the start counts
        return max(0, gpu.free_bytes - leased if free is None else min(free, gpu.total_bytes - leased))

    def _free(self) -> tuple[int, int | None]:
        if self._reading is None or time.monotonic() - self._reading[0] >= READING_VALID_S:
            vram = None if self._ready.gpu is None else self._read_vram(self._ready.gpu.uuid)
            self._utilization = None if self._ready.gpu is None else self._read_utilization(self._ready.gpu.uuid)
            self._reading = time.monotonic(), self._read_ram().free_bytes, vram
        return self._reading[1:]
