"""Measures the RAM available to this process and its children, taking cgroup limits into account."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

import psutil

from .system_files import read_value

_FILES = {
    "": (("memory.max", "memory.high"), "memory.current", "inactive_file", "active_file"),
    "memory": (("memory.limit_in_bytes",), "memory.usage_in_bytes", "total_inactive_file", "total_active_file"),
}
"""The limit files, usage file and page cache statistics of each controller. The empty name is cgroup v2."""


@dataclass(frozen=True, slots=True)
class Memory:
    """Total and free RAM. `total_bytes` is constant while a node runs."""

    total_bytes: int
    free_bytes: int


@dataclass(frozen=True, slots=True)
class GpuMemory:
    """A worker's reading of VRAM. `uuid` identifies the GPU to NVML, regardless of CUDA_VISIBLE_DEVICES."""

    total_bytes: int
    free_bytes: int
    uuid: str


def host_memory(root: Path = Path("/")) -> Memory:
    """Return the usable RAM, counting reclaimable page cache as free. /proc and /sys are read under `root`."""
    machine = psutil.virtual_memory()
    limits = [Memory(machine.total, machine.available), *_cgroup_limits(root)]
    return Memory(min(limit.total_bytes for limit in limits), min(limit.free_bytes for limit in limits))


def _cgroup_limits(root: Path) -> Iterator[Memory]:
    """Yield the limits of our cgroup and its ancestors. A container often sees its own cgroup at the root."""
    for line in read_value(root / "proc/self/cgroup").splitlines():
        _, controller, path = line.split(":", 2)
        if controller not in _FILES:
            continue
        limit_files, usage_file, *cache_keys = _FILES[controller]
        group = PurePosixPath(path.lstrip("/"))
        for level in (group, *group.parents):
            folder = root / "sys/fs/cgroup" / controller / level
            limits = [int(text) for name in limit_files if (text := read_value(folder / name)).isdigit()]
            if limits:
                stat = dict(entry.split()[:2] for entry in read_value(folder / "memory.stat").splitlines())
                cache_bytes = sum(int(stat.get(key, 0)) for key in cache_keys)
                used_bytes = int(read_value(folder / usage_file) or 0) - cache_bytes
                yield Memory(min(limits), max(0, min(limits) - max(0, used_bytes)))
