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

STARVED_BELOW_BYTES, RECOVERED_FROM_BYTES = 250 * 10**6, 500 * 10**6
"""Of RAM that other programs leave: no juror's process fits below the first. The gap keeps a node from flapping."""


@dataclass(slots=True)
class HostBudget:
    """`memory_bytes` is for jobs; judging may use as much again. `scratch_bytes` bounds all checkpoints together."""

    memory_bytes: int
    slot_count: int = 1
    scratch: Path | None = None
    scratch_bytes: int | None = None
    read_ram: Callable[[], Memory] = host_memory
    sessions: list[WorkerPipe] = field(default_factory=list)
    _jurors: int = 0
    _starved: bool = False
    _growth: dict[object, tuple[str, Callable[[], int]]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.memory_bytes = min(self.memory_bytes, self.read_ram().total_bytes)

    def unleased_bytes(self, free_bytes: int) -> int:
        """Of all slots together, given the machine's free RAM."""
        return max(0, min(self.memory_bytes - self._leased_bytes(), free_bytes))

    def share_bytes(self, free_bytes: int) -> int:
        """Of one slot, with what its own sessions have leased. It shrinks when other programs take memory."""
        return min(self.memory_bytes, free_bytes + self._leased_bytes()) // self.slot_count

    def is_starved(self, free_bytes: int) -> bool:
        """Whether other programs leave no RAM to judge with. The answer stays as it is while a process of this node
        takes an unknown amount: a juror, or a session that has not reported its lease."""
        if not self._jurors and all(pipe.lease.ram_bytes for pipe in self.sessions if pipe.alive):
            needed = RECOVERED_FROM_BYTES if self._starved else STARVED_BELOW_BYTES
            self._starved = free_bytes + self._leased_bytes() < needed
        return self._starved

    @contextmanager
    def judging(self) -> Iterator[None]:
        """A juror's process runs while this is open."""
        self._jurors += 1
        try:
            yield
        finally:
            self._jurors -= 1

    def _leased_bytes(self) -> int:
        # a session on several slots is listed by each of them
        return sum(pipe.lease.ram_bytes for pipe in {id(pipe): pipe for pipe in self.sessions}.values() if pipe.alive)

    @contextmanager
    def scratch_quota(self, slot: str, file: Path | None) -> Iterator[int]:
        """The size up to which a session's checkpoint file may grow; `file` is None for one without a name.

        Jobs share three quarters of the free disk; the rest is for their results and for others. Only the latest
        session of a slot still trains, so earlier ones count with the size that their files have.
        """
        latest = dict(self._growth.values())
        promised = sum(growth() for name, growth in latest.items() if name != slot)
        free = shutil.disk_usage(self.scratch or tempfile.gettempdir()).free * 3 // 4
        room = min(free // self.slot_count, free - promised)
        if self.scratch_bytes is not None:
            used = sum(map(_size, self.scratch.glob("*"))) if self.scratch is not None else 0
            room = min(room, self.scratch_bytes // self.slot_count - _size(file), self.scratch_bytes - used - promised)
        quota = _size(file) + max(0, room)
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
