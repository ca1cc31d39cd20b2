"""Reads the machine's CPU, memory, network and GPU metrics for Prometheus. Unavailable readings are omitted."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import psutil

from ..executor.device.gpus import GpuReading, read_gpus
from ..executor.device.sensors import CPU_SENSORS

Samples = dict[str, dict[tuple[str, ...], float]]
"""Maps a metric's name, and then its label values, to a sample."""


def read_machine(get_gpus: Callable[[], tuple[GpuReading, ...]] = read_gpus) -> Samples:
    """Return the current samples. This blocks for a few milliseconds."""
    cores = psutil.cpu_times(percpu=True)
    memory = psutil.virtual_memory()
    swap = psutil.swap_memory()
    traffic = psutil.net_io_counters()
    samples: Samples = {
        "cyxnode_cpu_seconds_total": {(str(core),): sum(times[:3]) for core, times in enumerate(cores)},
        "cyxnode_cpu_frequency_hertz": {
            (str(core),): 1e6 * speed.current for core, speed in enumerate(_cpu_frequencies())
        },
        "cyxnode_cpu_temperature_celsius": _cpu_temperatures(),
        "cyxnode_memory_bytes": {("total",): memory.total, ("used",): memory.total - memory.available},
        "cyxnode_swap_bytes": {("total",): swap.total, ("used",): swap.used},
        "cyxnode_network_bytes_total": {("sent",): traffic.bytes_sent, ("received",): traffic.bytes_recv}
        if traffic
        else {},
        **_gpu_samples(get_gpus()),
    }
    return {name: values for name, values in samples.items() if values}


def _cpu_frequencies() -> list[Any]:
    try:
        return psutil.cpu_freq(percpu=True) or []
    except (OSError, NotImplementedError):
        return []


def _cpu_temperatures() -> dict[tuple[str, ...], float]:
    sensors: Mapping[str, list[Any]] = getattr(psutil, "sensors_temperatures", dict)()
    readings = [reading for name in CPU_SENSORS for reading in sensors.get(name, ())]
    return {(reading.label or str(number),): reading.current for number, reading in enumerate(readings)}


def _gpu_samples(gpus: tuple[GpuReading, ...]) -> Samples:
    memory: dict[tuple[str, ...], float | None] = {}
    for index, gpu in enumerate(gpus):
        memory |= {(str(index), "total"): gpu.memory_bytes, (str(index), "used"): gpu.memory_used_bytes}
    values: dict[str, dict[tuple[str, ...], float | None]] = {
        "cyxnode_gpu_utilization_ratio": {(str(index),): gpu.used for index, gpu in enumerate(gpus)},
        "cyxnode_gpu_temperature_celsius": {(str(index),): gpu.celsius for index, gpu in enumerate(gpus)},
        "cyxnode_gpu_power_watts": {(str(index),): gpu.watts for index, gpu in enumerate(gpus)},
        "cyxnode_gpu_memory_bytes": memory,
    }
    return {
        name: {labels: value for labels, value in samples.items() if value is not None}
        for name, samples in values.items()
    }
