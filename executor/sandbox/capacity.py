"""Tracks a device slot's total, leased and free memory.

Half of the RAM is for jobs and half for verification, so that neither starves the other. VRAM is not divided, because a
job may need all of it. A juror uses the GPU if enough is free, and the CPU otherwise.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from ...protocol.limits.shared import MICRO
from ...protocol.precision import PRECISIONS
from ...protocol.slots import DeviceSlot
from ..device.class_digest import class_digest
from ..device.determinism import CpuSettings
from ..device.gpus import free_vram_bytes, gpu_utilization
from ..device.memory import host_memory
from ..limits import SLOT_THREADS_MAX
from .budget import HostBudget
from .defects import Defect
from .family import ProcessFamily
from .pipes import WorkerPipe
from .resident_models import ModelVram, ResidentModels
from .spare_memory import STEP_BYTES, SpareMemory
from .wire import MemoryLease, Ready

READING_VALID_S = 1.0  # cache time of a reading, since announces may arrive faster than the driver answers
JUDGING_VRAM_SHARE = 0.9  # the driver and CUDA's contexts take the rest
BF16_MIN_CAPABILITY = 8.0  # older GPUs have no bf16 arithmetic


def default_memory_bytes() -> int:
    """Return the default RAM limit for jobs, which is half of the machine's."""
    return _rounded(host_memory().total_bytes // 2)


def _rounded(count: int) -> int:
    """Round a total down, since it varies slightly between boots."""
    return count - count % STEP_BYTES or count


@dataclass(frozen=True, slots=True)
class _Session:
    pipe: WorkerPipe
    family: ProcessFamily
    slot_count: int  # the number of slots that share the session's RAM and CPU time


class SlotCapacity:
    """Leases a slot's memory to sessions.

    A lease equals the session's peak use in its first steps. It lasts as long as the session's process, which needs
    that memory again to replay states for jurors.
    """

    def __init__(
        self,
        ready: Ready,
        budget: HostBudget,
        name: str = "cpu0",
        cores: tuple[int, ...] = (),
        read_vram: Callable[[str], int | None] = free_vram_bytes,
        read_utilization: Callable[[str], float | None] = gpu_utilization,
    ) -> None:
        self._read_utilization = read_utilization
        self._utilization: float | None = None
        self._ready = ready
        self._budget = budget
        self._read_vram = read_vram
        self._name = name
        self._cores = cores
        self._fingerprint = class_digest(ready.description)
        self._threads = int(ready.description.get("threads", 1))
        self.settings_of = {
            class_digest(description | {"threads": str(count)}): CpuSettings(instructions, count)
            for instructions, description in ready.instruction_sets.items()
            for count in range(1, SLOT_THREADS_MAX + 1)
        }
        """Maps each fingerprint that this hardware can reproduce to its instruction set and thread count."""
        self._also_computes = frozenset(self.settings_of)
        self._sessions = list[_Session]()
        self._reading: tuple[float, int, int | None] | None = None
        self.is_suspended = False
        has_bf16 = float(ready.description.get("gpu_capability", BF16_MIN_CAPABILITY)) >= BF16_MIN_CAPABILITY
        self.precisions: tuple[str, ...] = tuple(
            precision for precision in PRECISIONS if precision != "bf16" or has_bf16
        )
        self.gpu_id = ""
        self.defects: tuple[Defect, ...] = ()
        self.has_own_kernels = not ready.kernel_fallback
        self.mflop_per_s = dict[str, int]()
        gpu = ready.gpu
        self._judging_bytes = (
            budget.memory_bytes if gpu is None else _rounded(int(JUDGING_VRAM_SHARE * gpu.total_bytes))
        )
        self._spare_ram = SpareMemory(min(budget.memory_bytes, self._judging_bytes))
        self._spare_vram = SpareMemory(self._judging_bytes)
        self.idle_vram_bytes = 0 if gpu is None else max(self._judging_bytes, gpu.free_bytes)
        self._node_vram_bytes = 0 if gpu is None else gpu.free_bytes
        self.models: ResidentModels | None = None
        """The language models, if they run on this slot."""

    def slot(self) -> DeviceSlot:
        """Return a snapshot of the slot's current state."""
        gpu = self._ready.gpu
        ram_share_bytes = self._budget.memory_bytes // self._budget.slot_count
        self._free_memory()
        spare_ram_mb = self._spare_ram.steady_bytes // MICRO
        spare_vram_mb = self._spare_vram.steady_bytes // MICRO if spare_ram_mb else 0  # Its process needs RAM too.
        lease = self._total_lease()
        return DeviceSlot(
            kind="cpu" if gpu is None else "cuda",
            devices=(self._ready.device,),
            ram_mb=self.job_ram_bytes() // MICRO,
            judging_mb=self._judging_bytes // MICRO,
            spare_judging_mb=spare_ram_mb if gpu is None else spare_vram_mb,
            cpu_judging_mb=0 if gpu is None else spare_ram_mb,
            vram_mb=self._vram_bytes() // MICRO,
            fingerprint=self._fingerprint,
            mflop_per_s=dict(self.mflop_per_s),
            precisions=self.precisions,
            utilization=self._utilization,  # read above, with the free memory
            name=self._name,
            model=self._ready.description.get("gpu", ""),
            gpu_id=self.gpu_id,
            cores=self._cores,
            threads=self._threads,
            reserved_ram_mb=lease.ram_bytes // MICRO,
            reserved_vram_mb=(lease.vram_bytes + self._model_vram().busy_bytes) // MICRO,
            also_computes=self._also_computes,
            capacity_mb=(ram_share_bytes if gpu is None else self.idle_vram_bytes) // MICRO,
            ram_capacity_mb=ram_share_bytes // MICRO,
        )

    def refresh(self) -> None:
        """Discard the cached reading, because a process has just ended."""
        self._reading = None

    def job_ram_bytes(self) -> int:
        """Return the RAM available to a new job."""
        remaining_bytes = self._budget.share_bytes(self._free_memory()[0]) - self._total_lease().ram_bytes
        return max(0, min(remaining_bytes, self.replay_ram_bytes()))

    def replay_ram_bytes(self) -> int:
        """Return the RAM available to a running contract, which may have started with fewer, larger slots."""
        return self._budget.unleased_bytes(self._free_memory()[0])

    def judging_ram_bytes(self) -> int:
        """Return the RAM available to a juror, regardless of the jobs' leases."""
        return min(self._budget.memory_bytes, self._free_memory()[0])

    @contextmanager
    def leased_to(self, pipe: WorkerPipe, slot_count: int = 1) -> Iterator[None]:
        """Account for a session's memory within this block. It runs on `slot_count` slots, including this one."""
        session = _Session(pipe, ProcessFamily(pipe.pid), slot_count)
        self._sessions.append(session)
        self._budget.sessions.append(pipe)
        if self.is_suspended:
            session.family.suspend(True)
        try:
            yield
        finally:
            session.family.suspend(False)
            self._sessions.remove(session)
            self._budget.sessions.remove(pipe)
            self._reading = None

    def suspend(self, suspended: bool) -> None:
        """Suspend or resume the processes of all sessions.

        A session that is serving a claim keeps running, because a claim that jurors cannot check loses its deposit.
        """
        self.is_suspended = suspended
        for session in self._sessions:
            session.family.suspend(suspended and not session.pipe.serves_claim)

    def interrupt(self) -> None:
        """Make all sessions discard the step in progress."""
        for session in self._sessions:
            session.family.interrupt()

    def _total_lease(self) -> MemoryLease:
        live_sessions = [session for session in self._sessions if session.pipe.alive]
        ram_bytes = sum(session.pipe.lease.ram_bytes // session.slot_count for session in live_sessions)
        return MemoryLease(ram_bytes, sum(session.pipe.lease.vram_bytes for session in live_sessions))

    def leased_device_bytes(self) -> int:
        """Return the measured VRAM of the work sessions, or their RAM on a CPU."""
        lease = self._total_lease()
        return lease.ram_bytes if self._ready.gpu is None else lease.vram_bytes

    def free_ram_bytes(self) -> int:
        return self._free_memory()[0]

    def node_vram_bytes(self) -> int:
        """Return the VRAM that other programs leave this node, as of the last moment when its own use was known."""
        self._free_memory()
        return self._node_vram_bytes

    def _model_vram(self) -> ModelVram:
        return ModelVram() if self.models is None else self.models.vram()

    def _vram_bytes(self) -> int:
        if (gpu := self._ready.gpu) is None:
            return 0
        unleased_bytes = max(0, gpu.total_bytes - self._total_lease().vram_bytes)
        return min(unleased_bytes, self.free_vram_bytes() + self._model_vram().idle_bytes)

    def free_vram_bytes(self) -> int:
        """Return the VRAM that a process could have without unloading a model."""
        if (gpu := self._ready.gpu) is None:
            return 0
        lease = self._total_lease().vram_bytes + self._model_vram().total_bytes
        free = self._free_memory()[1]
        # NVML cannot report every GPU's memory. The fallback is what CUDA reported at startup.
        return max(0, gpu.free_bytes - lease if free is None else min(free, gpu.total_bytes - lease))

    def _free_memory(self) -> tuple[int, int | None]:
        if self._reading is None or time.monotonic() - self._reading[0] >= READING_VALID_S:
            gpu = self._ready.gpu
            self._utilization = self._cpu_utilization() if gpu is None else self._read_utilization(gpu.uuid)
            vram = None if gpu is None else self._read_vram(gpu.uuid)
            self._reading = time.monotonic(), self._budget.read_ram().free_bytes, vram
            self._record_spare_memory(*self._reading)
        return self._reading[1:]

    def _record_spare_memory(self, now_s: float, free_ram: int, free_vram: int | None) -> None:
        if (spare_ram := self._budget.spare_bytes(free_ram)) is None:
            return
        self._spare_ram.record(spare_ram, now_s)
        models = self._model_vram()
        if free_vram is not None and (gpu := self._ready.gpu) is not None and not models.is_changing:
            own_bytes = self._total_lease().vram_bytes + models.total_bytes
            self._node_vram_bytes = min(gpu.total_bytes, free_vram + own_bytes)
            self._spare_vram.record(self._node_vram_bytes, now_s)

    def _cpu_utilization(self) -> float:
        return min(
            1.0, sum(session.family.busy_cores() / session.slot_count for session in self._sessions) / self._threads
        )
