"""What a buyer can see of a script job without a download: its use of the worker, and the list of its files."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class GpuUsage:
    """The load of one of a script's GPUs, by all programs on it. A figure is None if the driver does not report it."""

    name: str
    utilization: float | None  # from 0 to 1
    vram_bytes: int | None
    vram_total_bytes: int | None


@dataclass(frozen=True, slots=True)
class JobUsage:
    """What a running script uses of its node, and what it may use, as the node reports it."""

    cpu_cores_used: float
    cpu_cores: int
    ram_bytes: int
    ram_limit_bytes: int
    gpus: tuple[GpuUsage, ...]


@dataclass(frozen=True, slots=True)
class JobFile:
    """A file that a script has created or changed, with its path in the result."""

    path: str
    size_bytes: int
    modified_at_ms: int | None  # Unix time, if it is known


@dataclass(frozen=True, slots=True)
class FileList:
    """A script's files, sorted by path. `cut_off` says why further ones are not listed, and is otherwise empty."""

    files: tuple[JobFile, ...]
    has_ended: bool
    cut_off: str
