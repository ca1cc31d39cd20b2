"""Measures a running script for its buyer. This costs nothing while nobody asks."""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from contextlib import suppress

import trio

from ....executor.device.gpus import GpuReading, gpu_minors, gpus_by_id, read_gpus
from ....protocol.causes import shortened
from ....protocol.limits.shared import MICRO
from ....protocol.messages.scripts import GpuFigures, UsageFigures
from ....protocol.slots import DeviceSlot
from . import limits
from .usage import UsageMeter


class LiveUsage:
    """Measures one sandbox until `close`. Requests that come at the same time share a measurement."""

    def __init__(self, meter: UsageMeter, slots: Sequence[DeviceSlot], cores: int, memory_bytes: int) -> None:
        self._meter = meter
        self._gpu_slots = {slot.gpu_id: slot for slot in slots if slot.kind == "cuda"}
        self._cores = cores
        self._memory_bytes = memory_bytes
        self._lock = trio.Lock()
        self._figures: UsageFigures | None = None
        self._measured_at_s = -math.inf
        self._is_closed = False

    def close(self) -> None:
        """Call this before the meter's descriptors are closed."""
        self._is_closed = True

    async def read(self) -> UsageFigures | None:
        """Return the script's use of the machine, or None if it has ended meanwhile."""
        async with self._lock:
            if not self._is_closed and trio.current_time() - self._measured_at_s > limits.USAGE_WINDOW_S:
                with suppress(OSError):  # The sandbox is gone.
                    self._figures = await trio.to_thread.run_sync(self._measure)
                self._measured_at_s = trio.current_time()
        return None if self._is_closed else self._figures

    def _measure(self) -> UsageFigures:
        started_at_s = time.monotonic()
        earlier_cpu_s = self._meter.cpu_s()
        time.sleep(limits.USAGE_WINDOW_S)
        used_cores = (self._meter.cpu_s() - earlier_cpu_s) / (time.monotonic() - started_at_s)
        readings = gpus_by_id(read_gpus(), list(gpu_minors())) if self._gpu_slots else {}
        return UsageFigures(
            millicores=round(1_000 * min(max(0.0, used_cores), self._cores)),  # The kernel counts in whole ticks.
            cores=self._cores,
            ram_bytes=self._meter.measure(0, readings_max=1).memory_bytes,
            ram_limit_bytes=self._memory_bytes,
            gpus=tuple(_gpu_figures(slot, readings.get(gpu_id)) for gpu_id, slot in self._gpu_slots.items()),
        )


def _gpu_figures(slot: DeviceSlot, reading: GpuReading | None) -> GpuFigures:
    if reading is None:
        return GpuFigures(name=shortened(slot.name))
    return GpuFigures(
        name=shortened(reading.name),
        utilization_ppm=None if reading.used is None else round(MICRO * min(1.0, reading.used)),
        vram_bytes=reading.memory_used_bytes,
        vram_total_bytes=reading.memory_bytes,
    )
