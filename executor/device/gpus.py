"""Queries NVIDIA GPUs through NVML. Without a driver, no GPUs are reported."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import takewhile
from typing import Any, TypeVar

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class GpuReading:
    """One GPU's sensors, with None for unsupported ones. `used` is its utilization in the last second, from 0 to 1."""

    name: str
    memory_bytes: int | None
    memory_used_bytes: int | None
    used: float | None
    celsius: float | None
    watts: float | None


@contextmanager
def _open_nvml() -> Iterator[tuple[Any, list[Any]]]:
    """Initialize NVML, and yield the module and a handle for each GPU."""
    import pynvml

    try:
        pynvml.nvmlInit()
    except pynvml.NVMLError:
        yield pynvml, []
        return
    try:
        handles = []
        for index in range(pynvml.nvmlDeviceGetCount()):
            with suppress(pynvml.NVMLError):  # a GPU that has fallen off the bus does not hide the others
                handles.append(pynvml.nvmlDeviceGetHandleByIndex(index))
        yield pynvml, handles
    finally:
        pynvml.nvmlShutdown()


def nvml_refuses_a_gpu() -> bool:
    """Return whether NVML lists a GPU that it cannot open. NCCL opens all GPUs at startup, even unused ones."""
    with _open_nvml() as (nvml, handles):
        return bool(handles) and len(handles) < nvml.nvmlDeviceGetCount()


def driver_version() -> str:
    """Return the NVIDIA driver's version, or 'unknown' without one."""
    with _open_nvml() as (nvml, handles):
        return _text(nvml.nvmlSystemGetDriverVersion()) if handles else "unknown"


def read_gpus() -> tuple[GpuReading, ...]:
    """Read the sensors of all GPUs in this machine."""
    with _open_nvml() as (nvml, handles):

        def try_query(query: Callable[[Any], T], handle: Any) -> T | None:
            try:
                return query(handle)
            except nvml.NVMLError:  # many consumer GPUs lack some sensors
                return None

        readings = []
        for handle in handles:
            memory = try_query(nvml.nvmlDeviceGetMemoryInfo, handle)
            utilization = try_query(nvml.nvmlDeviceGetUtilizationRates, handle)
            milliwatts = try_query(nvml.nvmlDeviceGetPowerUsage, handle)
            readings.append(
                GpuReading(
                    name=_text(nvml.nvmlDeviceGetName(handle)),
                    memory_bytes=None if memory is None else int(memory.total),
                    memory_used_bytes=None if memory is None else int(memory.used),
                    used=None if utilization is None else utilization.gpu / 100,
                    celsius=try_query(
                        lambda gpu: nvml.nvmlDeviceGetTemperature(gpu, nvml.NVML_TEMPERATURE_GPU), handle
                    ),
                    watts=None if milliwatts is None else milliwatts / 1_000,
                )
            )
        return tuple(readings)


def gpus_by_id(readings: Sequence[GpuReading], uuids: Sequence[str]) -> dict[str, GpuReading]:
    """Map the ids that CUDA_VISIBLE_DEVICES may use to the GPUs' readings.

    Indices are included only if all GPUs are the same model, because CUDA orders different models differently from
    NVML.
    """
    by_id = dict(zip(uuids, readings, strict=True)) if len(uuids) == len(readings) else {}
    if len({gpu.name for gpu in readings}) == 1:
        by_id |= {str(index): gpu for index, gpu in enumerate(readings)}
    return by_id | ({"": readings[0]} if len(readings) == 1 else {})


def visible_gpus() -> list[str]:
    """Return a CUDA_VISIBLE_DEVICES value for each GPU that this process may use, or one empty value without NVML.

    Indices stay indices: CUDA orders GPUs by speed and NVML by bus, so only CUDA knows which GPU one means.
    """
    variable = os.environ.get("CUDA_VISIBLE_DEVICES")
    if variable is None:
        return list(gpu_minors()) or [""]
    entries = (token.strip() for token in variable.split(","))
    # Like CUDA, stop at the first invalid entry.
    return list(dict.fromkeys(takewhile(lambda token: token.isdigit() or token.startswith(("GPU-", "MIG-")), entries)))


def gpu_minors() -> dict[str, int | None]:
    """Map each GPU's UUID to the N in /dev/nvidiaN, or to None if it has no such file, as under WSL2."""
    minors = dict[str, int | None]()
    with _open_nvml() as (nvml, handles):
        for handle in handles:
            with suppress(nvml.NVMLError):
                uuid = _text(nvml.nvmlDeviceGetUUID(handle))
                minors[uuid] = None  # remains if the next call fails
                minors[uuid] = int(nvml.nvmlDeviceGetMinorNumber(handle))
    return minors


def free_vram_bytes(uuid: str) -> int | None:
    """Return a GPU's free memory, or None if the driver does not report it."""
    with _open_nvml() as (nvml, handles):
        for handle in handles:
            with suppress(nvml.NVMLError):
                if _text(nvml.nvmlDeviceGetUUID(handle)) == uuid:
                    return int(nvml.nvmlDeviceGetMemoryInfo(handle).free)
    return None


def gpu_utilization(uuid: str) -> float | None:
    """Return a GPU's utilization in the last second, from 0 to 1, or None if the driver does not report it."""
    with _open_nvml() as (nvml, handles):
        for handle in handles:
            with suppress(nvml.NVMLError):
                if _text(nvml.nvmlDeviceGetUUID(handle)) == uuid:
                    return min(1.0, int(nvml.nvmlDeviceGetUtilizationRates(handle).gpu) / 100)
    return None


def used_by_others(own_pids: Collection[int], since_us: int, required: Collection[str] = ()) -> float | None:
    """Return the peak GPU utilization of any process outside `own_pids` since `since_us`, in Unix microseconds.

    `required` holds the UUIDs of the GPUs that we compute on. The result is None if one of them does not report its
    processes. If another GPU does not, all of its load counts.
    """
    peak_percent = 0
    unread = set(required)
    with _open_nvml() as (nvml, handles):
        for handle in handles:
            with suppress(nvml.NVMLError):
                uuid = _text(nvml.nvmlDeviceGetUUID(handle))
                if (samples := _process_samples(nvml, handle, since_us)) is not None:
                    unread.discard(uuid)
                    percents = [sample.smUtil for sample in samples if sample.pid not in own_pids]
                else:
                    percents = [nvml.nvmlDeviceGetUtilizationRates(handle).gpu]
                peak_percent = max([peak_percent, *percents])
    return None if unread else peak_percent / 100


def _process_samples(nvml: Any, handle: Any, since_us: int) -> list[Any] | None:
    try:
        return list(nvml.nvmlDeviceGetProcessUtilization(handle, since_us))
    except nvml.NVMLError as error:
        return [] if error.value == nvml.NVML_ERROR_NOT_FOUND else None  # "Not found" means that nothing has run.


def _text(value: object) -> str:
    return value.decode() if isinstance(value, bytes) else str(value)
