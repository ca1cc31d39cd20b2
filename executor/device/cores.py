"""Divides the CPU cores that this process may use into equal groups, one for each CPU slot."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from ...protocol.errors import LocalError
from ..limits import SLOT_THREADS_MAX
from .system_files import read_value


@dataclass(frozen=True, slots=True)
class CoreGroups:
    """Logical CPUs for each slot, and the threads that a job computes with."""

    groups: tuple[tuple[int, ...], ...]
    threads: int


def split_cores(
    count: int, threads: int | None = None, allowed: Collection[int] | None = None, root: Path = Path("/")
) -> CoreGroups:
    """Split the cores into `count` equal groups, so that all slots have one fingerprint. Leftover cores stay free.

    The hyperthreads of a physical core stay in one group, unless there are more slots than physical cores. `threads`
    defaults to the physical cores of a group. `allowed` defaults to the affinity of this process. Raises LocalError.
    """
    allowed = os.sched_getaffinity(0) if allowed is None else allowed
    quota = min(_quotas(root), default=len(allowed))
    usable = max(1, min(len(allowed), int(quota)))
    limit = f"the CPU quota of its control group is {quota:g}" if usable < len(allowed) else f"it may use {usable}"
    if not 1 <= count <= usable:
        message = f"{count} slots need {count} CPU cores, and this node has fewer: {limit}"
        raise LocalError(message if count > 0 else "must be at least 1", field="slots", fix=f"choose 1 to {usable}")
    cores = _physical_cores(allowed, root)
    if count > len(cores):  # use the first hyperthread of every core before any sibling
        cores = [(core[index],) for index in range(max(map(len, cores))) for core in cores if index < len(core)]
    cores_per_slot = min(len(cores), usable) // count
    groups = tuple(
        tuple(sorted(sum(cores[slot * cores_per_slot : (slot + 1) * cores_per_slot], ()))) for slot in range(count)
    )
    max_threads = min(usable // count, *map(len, groups))
    if threads is not None and threads > max_threads:
        message = (
            f"{count} slots of {threads} threads need {count * threads} CPU cores, and each can have {max_threads}"
        )
        raise LocalError(message, field="threads", fix="lower --threads or --slots")
    return CoreGroups(groups, threads or min(cores_per_slot, SLOT_THREADS_MAX))


def default_threads(environment: Mapping[str, str] = os.environ) -> int:
    """Return the thread count of a sole CPU slot: one per physical core, unless OMP_NUM_THREADS is lower."""
    cores = split_cores(1).threads
    limit = environment.get("OMP_NUM_THREADS", "")
    return min(cores, int(limit)) if limit.isdecimal() and int(limit) else cores


def _physical_cores(allowed: Collection[int], root: Path) -> list[tuple[int, ...]]:
    """Group the allowed logical CPUs by physical core, sorted by socket."""
    cores = dict[tuple[str, str], tuple[int, ...]]()
    for cpu in sorted(allowed):
        topology = root / f"sys/devices/system/cpu/cpu{cpu}/topology"
        key = read_value(topology / "physical_package_id"), read_value(topology / "thread_siblings_list") or str(cpu)
        cores[key] = (*cores.get(key, ()), cpu)
    return [cores[key] for key in sorted(cores, key=lambda key: key[0])]


def _quotas(root: Path) -> Iterator[float]:
    """Yield the CPU quota, in cores, of our cgroup and each of its ancestors, for cgroup v1 and v2."""
    for line in read_value(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers and "cpu" not in controllers.split(","):
            continue
        group = PurePosixPath(path.lstrip("/"))
        for level in (group, *group.parents):
            folder = root / "sys/fs/cgroup" / controllers / level
            names = ("cpu.cfs_quota_us", "cpu.cfs_period_us") if controllers else ("cpu.max",)
            with suppress(ValueError):  # "max", or no such file
                quota, period = map(int, " ".join(read_value(folder / name) for name in names).split())
                if quota > 0:
                    yield quota / period
