"""Pure functions that decide which resources to reserve on a machine of the cluster."""

from __future__ import annotations

from dataclasses import dataclass

from ...executor.device.determinism import DeviceChoice
from .limits import SLOT_RAM_MIN_BYTES


@dataclass(frozen=True, slots=True)
class RayResources:
    """Resources in Ray's logical units, which may be fractions of a CPU or GPU."""

    cpus: float = 0
    gpus: float = 0
    memory_bytes: int = 0


@dataclass(frozen=True, slots=True)
class ClusterMachine:
    """A live raylet. `free` is what no user of the cluster has reserved."""

    id: str
    hostname: str
    total: RayResources
    free: RayResources


@dataclass(frozen=True, slots=True)
class MachineLimits:
    """The operator's limits on the resources used on each machine."""

    device: DeviceChoice = "auto"
    slots: int | None = None
    threads: int = 1
    memory_bytes: int | None = None  # for jobs; judging may use as much again


@dataclass(frozen=True, slots=True)
class RayReservation:
    """Resources for `slots` slots. Half of the memory is for jobs, and half for judging."""

    resources: RayResources
    slots: int

    @property
    def job_memory_bytes(self) -> int:
        return self.resources.memory_bytes // 2


def offers_compute(machine: ClusterMachine, limits: MachineLimits) -> bool:
    """Return whether a machine has the requested kind of device. A head started with `--num-cpus=0` may have none."""
    return _uses_gpus(machine, limits) or (limits.device != "cuda" and machine.total.cpus >= 1)


def reserve(machine: ClusterMachine, limits: MachineLimits) -> RayReservation | str:
    """Return the reservation for a machine, or the reason why it can have no slot.

    Each free GPU gets a slot, or on a machine without GPUs each group of free CPUs. By default the slots take the same
    share of the machine's memory as of its GPUs or CPUs.
    """
    free = machine.free
    total = machine.total
    on_gpus = _uses_gpus(machine, limits)
    count = int(free.gpus) if on_gpus else int(free.cpus) // limits.threads
    if not count and on_gpus:
        return "other users of the cluster have reserved its GPUs"
    if not count:
        return f"a slot needs {limits.threads} of its {total.cpus:g} CPUs, and Ray has {free.cpus:g} free"
    memory_bytes = min(free.memory_bytes, 2 * (limits.memory_bytes or free.memory_bytes))
    slot_bytes = 2 * min(SLOT_RAM_MIN_BYTES, limits.memory_bytes or SLOT_RAM_MIN_BYTES)
    count = min(count, limits.slots or count, memory_bytes // slot_bytes)
    if not count:
        needed_mb = slot_bytes // 10**6
        free_mb = free.memory_bytes // 10**6
        return f"a slot needs {needed_mb} MB of RAM with judging, and Ray has {free_mb} MB free (fix: lower --memory)"
    cpus = min(count * limits.threads, int(free.cpus))
    if limits.memory_bytes is None:
        share = count / total.gpus if on_gpus else cpus / total.cpus
        memory_bytes = min(memory_bytes, max(int(share * total.memory_bytes), count * slot_bytes))
    return RayReservation(RayResources(cpus, count if on_gpus else 0, memory_bytes), count)


def _uses_gpus(machine: ClusterMachine, limits: MachineLimits) -> bool:
    return limits.device != "cpu" and machine.total.gpus >= 1
