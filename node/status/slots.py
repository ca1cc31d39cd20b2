"""The dashboard's rows for a node's slots, with this machine's sensor readings."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import psutil

from ...executor.device.gpus import GpuReading, gpu_minors, gpus_by_id, read_gpus
from ...executor.device.sensors import CPU_SENSORS
from ...protocol.limits.shared import MICRO
from ...protocol.slots import SlotStatus
from .status import SlotRow


def slot_rows(slots: Sequence[SlotStatus]) -> list[SlotRow]:
    """Return a row for each slot, blocking for a few milliseconds. Remote slots have no sensor readings."""
    local_kinds = {slot.kind for slot in slots if not slot.host}
    gpus = gpus_by_id(read_gpus(), list(gpu_minors())) if "cuda" in local_kinds else {}
    celsius = _cpu_celsius() if "cpu" in local_kinds else None
    return [_row(slot, None if slot.host else gpus.get(slot.gpu_id), None if slot.host else celsius) for slot in slots]


def _row(slot: SlotStatus, gpu: GpuReading | None, cpu_celsius: float | None) -> SlotRow:
    """Build a slot's row. Without a GPU reading, the memory in use is what jobs have reserved."""
    is_gpu = slot.kind == "cuda"
    used_mb = slot.vram_reserved_mb if is_gpu else slot.ram_reserved_mb
    free_mb = slot.vram_free_mb if is_gpu else slot.ram_free_mb
    fallback_celsius = None if is_gpu else cpu_celsius
    gpu = gpu if is_gpu else None
    measured = gpu is not None and gpu.memory_bytes is not None
    return SlotRow(
        id=slot.name,
        kind=slot.kind,
        name=f"{slot.device} on {slot.host}" if slot.host else slot.device,
        jobs=slot.jobs,
        paused=slot.paused,
        utilization=gpu.used if gpu is not None and slot.utilization is None else slot.utilization,
        memory_used_bytes=gpu.memory_used_bytes if gpu is not None and measured else used_mb * MICRO,
        memory_total_bytes=gpu.memory_bytes if gpu is not None and measured else (used_mb + free_mb) * MICRO,
        temperature_celsius=gpu.celsius if gpu is not None else fallback_celsius,
        power_watts=gpu.watts if gpu is not None else None,
        gflops=slot.mflop_per_s / 1_000,
    )


def _cpu_celsius() -> float | None:
    sensors: Mapping[str, list[Any]] = getattr(psutil, "sensors_temperatures", dict)()
    return max((sensor.current for name in CPU_SENSORS for sensor in sensors.get(name, ())), default=None)
