"""How much RAM this process and its children may use: the machine's, within the limits of their control groups."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

import psutil

_FILES = {
    "": (("memory.max", "memory.high"), "memory.current", "inactive_file", "active_file"),
    "memory": (("memory.limit_in_bytes",), "memory.usage_in_bytes", "total_inactive_file", "total_active_file"),
}
"""By controller (cgroup v2 names none): the limits, the usage, and the page cache that counts in the usage."""


@dataclass(frozen=True, slots=True)
class Memory:
    """RAM. `total_bytes` stays the same while a node runs."""

    total_bytes: int
    free_bytes: int


@dataclass(frozen=True, slots=True)
class GpuMemory:
    """VRAM as a worker saw it at its start. `uuid` names the GPU to NVML, whatever CUDA_VISIBLE_DEVICES hides."""

    total_bytes: int
    free_bytes: int
    uuid: str


def host_memory(root: Path = Path("/")) -> Memory:
    """Page cache counts as free, since the kernel gives it back. /proc and /sys are looked for under `root`."""
    machine = psutil.virtual_memory()
    limits = [Memory(machine.total, machine.available), *_cgroup_limits(root)]
    return Memory(min(one.total_bytes for one in limits), min(one.free_bytes for one in limits))


def _cgroup_limits(root: Path) -> Iterator[Memory]:
    """Of our group and each one above it. A container often sees its own group as the root, whatever the path says."""
    for line in _read(root / "proc/self/cgroup").splitlines():
        _, controller, path = line.split(":", 2)
        if controller not in _FILES:
            continue
        limit_files, usage_file, *cache_keys = _FILES[controller]
        group = PurePosixPath(path.lstrip("/"))
        for level in (group, *group.parents):
            folder = root / "sys/fs/cgroup" / controller / level
            limits = [int(text) for name in limit_files if (text := _read(folder / name)).isdigit()]
            if limits:
                stat = dict(entry.split()[:2] for entry in _read(folder / "memory.stat").splitlines())
                used = int(_read(folder / usage_file) or 0) - sum(int(stat.get(key, 0)) for key in cache_keys)
                yield Memory(min(limits), max(0, min(limits) - max(0, used)))


def _read(path: Path) -> str:
    try:
        return path.read_text().strip()
    except OSError:
        return ""
