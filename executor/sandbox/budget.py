"""The RAM and the scratch disk that the slots of one machine share.

Each slot has an equal share, and a session's process is limited to what is left of it. So jobs that start together
cannot overcommit the machine, and no order can take another slot's memory by announcing more than it pays for.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from ..device.memory import Memory, host_memory
from .pipes import WorkerPipe


@dataclass(slots=True)
class HostBudget:
    """Divides a machine's RAM and scratch disk among its slots.

    `memory_bytes` is for jobs, and verification may use the same amount again. `scratch_bytes` limits the total size of
    all checkpoints.
    """

    memory_bytes: int
    slot_count: int = 1
    scratch: Path | None = None
    scratch_bytes: int | None = None
    read_ram: Callable[[], Memory] = host_memory
    sessions: list[WorkerPipe] = field(default_factory=list)
    _jurors: int = 0
    _growth: dict[object, tuple[str, Callable[[], int]]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.memory_bytes = min(self.memory_bytes, self.read_ram().total_bytes)

    def unleased_bytes(self, free_bytes: int) -> int:
        """Return the RAM that all slots together can still lease, given the machine's free RAM."""
        return max(0, min(self.memory_bytes - self._leased_bytes(), free_bytes))

    def share_bytes(self, free_bytes: int) -> int:
        """Return one slot's share of RAM, including its leases. It shrinks when other programs take memory."""
        return min(self.memory_bytes, free_bytes + self._leased_bytes()) // self.slot_count

    def spare_bytes(self, free_bytes: int) -> int | None:
        """Return the RAM that other programs leave us.

        The result is None while one of our processes uses an unknown amount: a juror, or a session that has not
        reported its lease.
        """
        if self._jurors or not all(pipe.lease.ram_bytes for pipe in self.sessions if pipe.alive):
            return None
        return free_bytes + self._leased_bytes()

    @contextmanager
    def judging(self) -> Iterator[None]:
        """Count a juror's process as running within this block."""
        self._jurors += 1
        try:
            yield
        finally:
            self._jurors -= 1

    def _leased_bytes(self) -> int:
        # a session on several slots is listed by each of them
        return sum(pipe.lease.ram_bytes for pipe in {id(pipe): pipe for pipe in self.sessions}.values() if pipe.alive)

    @contextmanager
    def scratch_quota(self, slot: str, file: Path | None, *, has_jury: bool = False) -> Iterator[int]:
        """Reserve and yield the size limit of a session's checkpoint file. `file` is None for an anonymous file.

        Jobs share three quarters of the free disk; the rest is for their results and for others. Only the latest
        session of a slot still trains, so earlier ones count with the size that their files have.

        A job with a jury fills whatever it gets, and its file stays while the next instalment or job is computed. It
        therefore gets at most half of what the disk and the owner's limit leave.
        """
        growth_by_slot = dict(self._growth.values())
        reserved_bytes = sum(growth() for name, growth in growth_by_slot.items() if name != slot)
        disk_bytes = shutil.disk_usage(self.scratch or tempfile.gettempdir()).free
        free_bytes = disk_bytes * 3 // 4
        available_bytes = min(free_bytes // self.slot_count, free_bytes - reserved_bytes)
        if self.scratch_bytes is not None:
            used_bytes = sum(map(_size, self.scratch.glob("*"))) if self.scratch is not None else 0
            available_bytes = min(
                available_bytes,
                self.scratch_bytes // self.slot_count - _size(file),
                self.scratch_bytes - used_bytes - reserved_bytes,
            )
            if has_jury:
                available_bytes = (available_bytes - _size(file)) // 2
        if has_jury:
            available_bytes = min(available_bytes, (disk_bytes - _size(file)) // 2)
        quota = _size(file) + max(0, available_bytes)
        key = object()
        self._growth[key] = slot, lambda: max(0, quota - _size(file))
        try:
            yield quota
        finally:
            del self._growth[key]


def _size(file: Path | None) -> int:
    with suppress(OSError):
        return 0 if file is None else file.stat().st_size
    return 0
