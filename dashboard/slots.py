"""A node's slots, with what this machine's sensors say of them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import psutil

from ..executor.device.gpus import GpuReading, gpu_minors, read_gpus
from ..protocol.limits.shared import MICRO
from ..protocol.slots import SlotStatus
from .status import SlotRow

CPU_SENSORS = ("coretemp", "k10temp", "zenpower", "cpu_thermal")  # as Linux names them


def slot_rows(slots: Sequence[SlotStatus]) -> list[SlotRow]:
    """Blocks for some milliseconds. A slot in another machine has no sensor readings."""
    local = {slot.kind for slot in slots if not slot.host}
    gpus = gpus_by_id(read_gpus(), list(gpu_minors())) if "cuda" in local else {}
    celsius = _cpu_celsius() if "cpu" in local else None
    return [_row(slot, None if slot.host else gpus.get(slot.gpu_id), None if slot.host else celsius) for slot in slots]


def gpus_by_id(found: Sequence[GpuReading], uuids: Sequence[str]) -> dict[str, GpuReading]:
    """By what CUDA_VISIBLE_DEVICES may call them. CUDA numbers GPUs of different models in another order than NVML."""
    by_id = dict(zip(uuids, found, strict=True)) if len(uuids) == len(found) else {}
    if len({card.name for card in found}) == 1:
        by_id |= {str(index): card for index, card in enumerate(found)}
    return by_id | ({"": found[0]} if len(found) == 1 else {})


def _row(slot: SlotStatus, card: GpuReading | None, cpu_celsius: float | None) -> SlotRow:
    """Without a reading of the GPU, the memory in use is what jobs have reserved."""
    is_gpu = slot.kind == "cuda"
    used, free = (slot.vram_reserved_mb, slot.vram_free_mb) if is_gpu else (slot.ram_reserved_mb, slot.ram_free_mb)
    card = card if is_gpu else None
    measured = card is not None and card.memory_bytes is not None
    return SlotRow(
        id=slot.name,
        kind=slot.kind,
        name=f"{slot.device} on {slot.host}" if slot.host else slot.device,
        jobs=slot.jobs,
        paused=slot.paused,
        utilization=card.used if card is not None and slot.utilization is None else slot.utilization,
        memory_used_bytes=card.memory_used_bytes if card is not None and measured else used * MICRO,
        memory_total_bytes=card.memory_bytes if card is not None and measured else (used + free) * MICRO,
        temperature_celsius=card.celsius if card is not None else None if is_gpu else cpu_celsius,
        power_watts=card.watts if card is not None else None,
        gflops=slot.mflop_per_s / 1_000,
    )


def _cpu_celsius() -> float | None:
    sensors: Mapping[str, list[Any]] = getattr(psutil, "sensors_temperatures", dict)()
    return max((one.current for name in CPU_SENSORS for one in sensors.get(name, ())), default=None)
