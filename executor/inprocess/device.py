"""The faults of a simulated machine: its true speed, its crashes, and the memory and disk that it shares.

The errors are those that `WorkSession` documents. A `Device` with default settings has no faults.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

import trio

from ...protocol.errors import DeviceBusy, DeviceFailed, DiskFull, ExecutionFailed
from ...protocol.limits.shared import MICRO
from ...protocol.ports.compute import ComputeMode
from ...protocol.slots import DeviceSlot
from ..sandbox.spare_memory import SpareMemory

DEVICE_ERROR = "CUDA error: an illegal memory access was encountered"


@dataclass(slots=True)
class Disk:
    """The disk that holds a node's store, journal and checkpoints."""

    is_full: bool = False

    def check_room(self) -> None:
        if self.is_full:
            raise DiskFull("No space left on device")


@dataclass(slots=True)
class SharedMemory:
    """The memory of one physical device. Several nodes may use the same one."""

    total_mb: int
    other_programs_mb: int = 0  # Other programs take this much, as soon as the nodes' processes leave it.
    allocated_mb: int = 0

    @property
    def free_mb(self) -> int:
        return max(0, self.total_mb - self.other_programs_mb - self.allocated_mb)


@dataclass(slots=True, eq=False)
class Process:
    """The process of one work session or verification. Once it has crashed, every call raises the same error."""

    memory_mb: int = 0
    is_loaded: bool = False
    error: ExecutionFailed | None = None
    _calls: list[trio.CancelScope] = field(default_factory=list)

    def crash(self, error: ExecutionFailed) -> None:
        self.error = self.error or error
        for scope in self._calls:
            scope.cancel()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run a block that a crash interrupts."""
        self.check_alive()
        with trio.CancelScope() as scope:
            self._calls.append(scope)
            try:
                yield
            finally:
                self._calls.remove(scope)
        self.check_alive()

    def check_alive(self) -> None:
        if self.error is not None:
            raise self.error


@dataclass(slots=True)
class Device:
    """How a node's device really behaves, as opposed to the `Hardware` from which it bids. Any field may change."""

    slowdown: float = 1.0  # The true time of a step, relative to the time that the hardware's throughput implies.
    launches_s: float = 0.0  # The minimum time of a step without CUDA graphs.
    load_s: float = 0.0  # The time in which each new process loads the model.
    failing_modes: frozenset[ComputeMode] = frozenset()
    memory: SharedMemory | None = None  # None if every process gets all the memory that it needs.
    disk: Disk = field(default_factory=Disk)
    loads: int = 0
    _processes: list[Process] = field(default_factory=list)
    _spare_memory: SpareMemory | None = None

    @property
    def is_blocked(self) -> bool:
        """Whether a full disk or other programs' memory may hold up a job."""
        return self.disk.is_full or (self.memory is not None and self.memory.other_programs_mb > 0)

    def step_s(self, nominal_s: float, mode: ComputeMode) -> float:
        return self.slowdown * (nominal_s if mode == ComputeMode.TUNED else max(nominal_s, self.launches_s))

    def fail_below(self, working_mode: ComputeMode) -> None:
        """Make every training step fail in the modes that are more tuned than `working_mode`."""
        self.failing_modes = frozenset(mode for mode in ComputeMode if mode < working_mode)

    def kill_processes(self) -> None:
        for process in self._processes:
            process.crash(ExecutionFailed("the process was killed by signal 9"))

    def fail_once(self) -> None:
        """End the running processes with a device error. Later ones are not affected."""
        for process in self._processes:
            process.crash(DeviceFailed(DEVICE_ERROR))

    @contextmanager
    def hosting(self, process: Process) -> Iterator[None]:
        """Expose a process to this device's faults, and free its memory afterwards."""
        self._processes.append(process)
        try:
            yield
        finally:
            self._processes.remove(process)
            if self.memory is not None:
                self.memory.allocated_mb -= process.memory_mb

    async def load(self, process: Process, memory_mb: int) -> None:
        """Load the model, unless the process has it. Raise DeviceBusy if it does not fit the free memory."""
        process.check_alive()
        if process.is_loaded:
            return
        if self.memory is not None:
            if self.memory.free_mb < memory_mb:
                raise DeviceBusy(
                    f"out of memory: the job needs {memory_mb} MB, and {self.memory.free_mb} MB are free",
                    is_out_of_memory=True,
                )
            self.memory.allocated_mb += memory_mb
            process.memory_mb = memory_mb
        process.is_loaded = True
        self.loads += 1
        if self.load_s:
            with process.running():
                await trio.sleep(self.load_s)

    def measure(self, slot: DeviceSlot) -> DeviceSlot:
        """Return `slot` with the memory that is free now. Another node on the device counts as any other program."""
        memory = self.memory
        if memory is None:
            return slot
        own_mb = sum(process.memory_mb for process in self._processes)
        self._spare_memory = self._spare_memory or SpareMemory(memory.total_mb * MICRO)
        self._spare_memory.record((memory.free_mb + own_mb) * MICRO, trio.current_time())
        slot = replace(slot, capacity_mb=memory.total_mb, spare_judging_mb=self._spare_memory.steady_bytes // MICRO)
        if slot.kind == "cuda":
            return replace(slot, vram_mb=memory.free_mb, reserved_vram_mb=own_mb)
        return replace(slot, ram_mb=memory.free_mb, reserved_ram_mb=own_mb)
