"""Calculates how much of a slot's memory its jobs, its jurors and other programs leave for language models."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import trio

from ....executor.limits import (
    GAME_VRAM_BYTES,
    JOB_MARGIN_BYTES,
    JOB_MARGIN_SHARE,
    JUROR_RESERVATION_S,
    MODEL_VRAM_HEADROOM_BYTES,
)
from ....executor.sandbox.capacity import SlotCapacity
from ....protocol.limits.shared import MICRO
from ....protocol.slots import JobDemand
from ..backends.placement import ModelPlacement


def with_margin(size: int) -> int:
    """Return the memory to keep free for work of `size` bytes, whose later steps may need more than its first."""
    return size and round(size * (1 + JOB_MARGIN_SHARE)) + JOB_MARGIN_BYTES


@dataclass(slots=True)
class ModelSlot:
    """The slot on which a node's models run. `demand` returns what the scheduler has promised to jobs there."""

    capacity: SlotCapacity
    placement: ModelPlacement
    demand: Callable[[], JobDemand] = JobDemand
    _announced_mb: int = 0
    _peak_bytes: int = 0
    _most_free_bytes: int = 0  # The most VRAM that was free since the node last used the GPU.
    _juror_bytes: list[int] = field(default_factory=list)
    _waiting_juror_bytes: int = 0
    _juror_waits_until_s: float = -math.inf

    @property
    def has_gpu(self) -> bool:
        """Whether the slot's jobs compute on a GPU."""
        return bool(self.capacity.idle_vram_bytes)

    @property
    def idle_vram_bytes(self) -> int:
        """The VRAM that models could have if nothing else ran."""
        return max(0, self.capacity.idle_vram_bytes - MODEL_VRAM_HEADROOM_BYTES)

    @property
    def is_shared(self) -> bool:
        """Whether a job or a juror needs some of the slot's memory."""
        return bool(self.job_bytes() or self._jurors_bytes())

    def job_bytes(self) -> int:
        """Return the job's announced or measured memory, whichever is more. It also holds between its sessions."""
        announced_mb = self.demand().memory_mb
        if announced_mb != self._announced_mb or not announced_mb:
            self._announced_mb = announced_mb
            self._peak_bytes = announced_mb * MICRO
        self._peak_bytes = max(self._peak_bytes, self.capacity.leased_device_bytes())
        return self._peak_bytes

    def vram_limit_bytes(self, later_job_mb: int | None = None) -> int:
        """Return the VRAM that all models may hold now, or beside a later job. A job's trial leaves them none."""
        if later_job_mb is not None:
            reserved_bytes = with_margin(later_job_mb * MICRO)
        elif self.demand().is_starting:
            return 0
        else:
            reserved_bytes = with_margin(self.job_bytes()) + self._jurors_bytes()
        return max(0, self.capacity.node_vram_bytes() - max(reserved_bytes, MODEL_VRAM_HEADROOM_BYTES))

    def spare_ram_bytes(self, later_job_mb: int | None = None) -> float:
        """Return the free RAM that the current or a later job does not need, which is infinite without a job."""
        job_bytes = self.job_bytes() if later_job_mb is None else later_job_mb * MICRO
        if not job_bytes:
            return math.inf
        if self.has_gpu:
            return self.capacity.free_ram_bytes() - JOB_MARGIN_BYTES
        return self.capacity.free_ram_bytes() + self.capacity.leased_device_bytes() - with_margin(job_bytes)

    def note_own_use(self) -> None:
        """Attribute the VRAM that has been taken so far to the node itself."""
        self._most_free_bytes = self.capacity.free_vram_bytes()

    def is_wanted_by_others(self) -> bool:
        """Return whether other programs have taken so much VRAM since `note_own_use` that they may want more."""
        free_bytes = self.capacity.free_vram_bytes()
        self._most_free_bytes = 0 if self.is_shared else max(self._most_free_bytes, free_bytes)
        return self._most_free_bytes - free_bytes >= min(GAME_VRAM_BYTES, max(GAME_VRAM_BYTES // 4, free_bytes))

    @contextmanager
    def reserved_for_juror(self, size: int) -> Iterator[None]:
        """Keep models out of `size` bytes of VRAM within this block."""
        if size >= self._waiting_juror_bytes:
            self._juror_waits_until_s = -math.inf
        self._juror_bytes.append(size)
        try:
            yield
        finally:
            self._juror_bytes.remove(size)

    def expect_juror(self, size: int) -> None:
        """Reserve VRAM for a postponed juror's next attempt, which a series of responses could otherwise prevent."""
        self._waiting_juror_bytes = size
        self._juror_waits_until_s = trio.current_time() + JUROR_RESERVATION_S

    def _jurors_bytes(self) -> int:
        is_waiting = trio.current_time() < self._juror_waits_until_s
        return with_margin(sum(self._juror_bytes) + (self._waiting_juror_bytes if is_waiting else 0))
