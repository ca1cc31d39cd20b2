"""NVIDIA's cards, as their driver tells of them. Without a driver there are none."""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import takewhile
from typing import Any, TypeVar

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class GpuReading:
    """What a card does not tell is None. `used` is the share of the last second in which it computed."""

    name: str
    memory_bytes: int | None
    memory_used_bytes: int | None
    used: float | None
    celsius: float | None
    watts: float | None


@contextmanager
def _opened() -> Iterator[tuple[Any, list[Any]]]:
    """NVML, and a handle for each card."""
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
    """Whether NVML counts a GPU that it cannot open. NCCL opens all of them at its start, also those it never uses."""
    with _opened() as (nvml, handles):
        return bool(handles) and len(handles) < nvml.nvmlDeviceGetCount()


def driver_version() -> str:
    """'unknown' where there is none."""
    with _opened() as (nvml, handles):
        return _text(nvml.nvmlSystemGetDriverVersion()) if handles else "unknown"


def read_gpus() -> tuple[GpuReading, ...]:
    """All of this machine."""
    with _opened() as (nvml, handles):

        def told(ask: Callable[[Any], T], handle: Any) -> T | None:
            try:
                return ask(handle)
            except nvml.NVMLError:  # many cards for players leave something out
                return None

        found = []
        for handle in handles:
            memory = told(nvml.nvmlDeviceGetMemoryInfo, handle)
            used = told(nvml.nvmlDeviceGetUtilizationRates, handle)
            watts = told(nvml.nvmlDeviceGetPowerUsage, handle)
            found.append(
                GpuReading(
                    name=_text(nvml.nvmlDeviceGetName(handle)),
                    memory_bytes=None if memory is None else int(memory.total),
                    memory_used_bytes=None if memory is None else int(memory.used),
                    used=None if used is None else used.gpu / 100,
                    celsius=told(lambda one: nvml.nvmlDeviceGetTemperature(one, nvml.NVML_TEMPERATURE_GPU), handle),
                    watts=None if watts is None else watts / 1_000,
                )
            )
        return tuple(found)


def visible_gpus() -> list[str]:
    """A value of CUDA_VISIBLE_DEVICES for each GPU that this process may use, or one empty value without NVML.

    Indices stay indices: CUDA orders GPUs by speed and NVML by bus, so only CUDA knows which GPU one means.
    """
    listed = os.environ.get("CUDA_VISIBLE_DEVICES")
    if listed is None:
        return list(gpu_minors()) or [""]
    named = (token.strip() for token in listed.split(","))
    # as CUDA does, ignore all from the first invalid entry on
    return list(dict.fromkeys(takewhile(lambda token: token.isdigit() or token.startswith(("GPU-", "MIG-")), named)))


def gpu_minors() -> dict[str, int | None]:
    """By UUID, the N of each GPU's /dev/nvidiaN; None where there is no such file, as under WSL2."""
    found = dict[str, int | None]()
    with _opened() as (nvml, handles):
        for handle in handles:
            with suppress(nvml.NVMLError):
                found[uuid := _text(nvml.nvmlDeviceGetUUID(handle))] = None
                found[uuid] = int(nvml.nvmlDeviceGetMinorNumber(handle))
    return found


def free_vram_bytes(uuid: str) -> int | None:
    """Of the GPU with this UUID; None if the driver does not tell."""
    with _opened() as (nvml, handles):
        for handle in handles:
            with suppress(nvml.NVMLError):
                if _text(nvml.nvmlDeviceGetUUID(handle)) == uuid:
                    return int(nvml.nvmlDeviceGetMemoryInfo(handle).free)
    return None


def gpu_utilization(uuid: str) -> float | None:
    """The share of the last second in which the GPU with this UUID computed; None if the driver does not tell."""
    with _opened() as (nvml, handles):
        for handle in handles:
            with suppress(nvml.NVMLError):
                if _text(nvml.nvmlDeviceGetUUID(handle)) == uuid:
                    return min(1.0, int(nvml.nvmlDeviceGetUtilizationRates(handle).gpu) / 100)
    return None


def used_by_others(ours: Collection[int], since_us: int) -> float:
    """The largest share of a card that processes other than `ours` have taken at a time since then, Unix time in 10^-6
    seconds."""
    most = 0
    with _opened() as (nvml, handles):
        for handle in handles:
            try:
                samples = nvml.nvmlDeviceGetProcessUtilization(handle, since_us)
            except nvml.NVMLError:  # also where there is none
                continue
            most = max([most, *(sample.smUtil for sample in samples if sample.pid not in ours)])
    return most / 100


def _text(value: object) -> str:
    return value.decode() if isinstance(value, bytes) else str(value)
