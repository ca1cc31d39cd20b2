"""What Prometheus may read of the machine under a node. What cannot be read is left out."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import psutil

from ..executor.device.gpus import GpuReading, read_gpus

Samples = dict[str, dict[tuple[str, ...], float]]  # by metric, then by the values of its labels
CORE_SENSORS = ("coretemp", "k10temp", "zenpower", "cpu_thermal")  # Linux' names for those of processors


def read_machine(seen: Callable[[], tuple[GpuReading, ...]] = read_gpus) -> Samples:
    """Blocks for some milliseconds."""
    cores = psutil.cpu_times(percpu=True)
    memory = psutil.virtual_memory()
    swap = psutil.swap_memory()
    sent = psutil.net_io_counters()
    found: Samples = {
        "cyxnode_cpu_seconds_total": {(str(core),): sum(times[:3]) for core, times in enumerate(cores)},
        "cyxnode_cpu_frequency_hertz": {(str(core),): 1e6 * speed.current for core, speed in enumerate(_speeds())},
        "cyxnode_cpu_temperature_celsius": _celsius(),
        "cyxnode_memory_bytes": {("total",): memory.total, ("used",): memory.total - memory.available},
        "cyxnode_swap_bytes": {("total",): swap.total, ("used",): swap.used},
        "cyxnode_network_bytes_total": {("sent",): sent.bytes_sent, ("received",): sent.bytes_recv} if sent else {},
        **_of_cards(seen()),
    }
    return {name: values for name, values in found.items() if values}


def _speeds() -> list[Any]:
    try:
        return psutil.cpu_freq(percpu=True) or []
    except (OSError, NotImplementedError):
        return []


def _celsius() -> dict[tuple[str, ...], float]:
    sensors: Mapping[str, list[Any]] = getattr(psutil, "sensors_temperatures", dict)()
    read = [one for name in CORE_SENSORS for one in sensors.get(name, ())]
    return {(one.label or str(number),): one.current for number, one in enumerate(read)}


def _of_cards(found: tuple[GpuReading, ...]) -> Samples:
    memory: dict[tuple[str, ...], float | None] = {}
    for at, card in enumerate(found):
        memory |= {(str(at), "total"): card.memory_bytes, (str(at), "used"): card.memory_used_bytes}
    values: dict[str, dict[tuple[str, ...], float | None]] = {
        "cyxnode_gpu_utilization_ratio": {(str(at),): card.used for at, card in enumerate(found)},
        "cyxnode_gpu_temperature_celsius": {(str(at),): card.celsius for at, card in enumerate(found)},
        "cyxnode_gpu_power_watts": {(str(at),): card.watts for at, card in enumerate(found)},
        "cyxnode_gpu_memory_bytes": memory,
    }
    return {
        name: {labels: value for labels, value in each.items() if value is not None} for name, each in values.items()
    }
