"""Temperature, power draw and power source of this machine: GPUs through NVML, the rest from /sys.

A reading is None where the sensor does not exist or does not answer.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

from .system_files import read_value

CPU_SENSORS = ("coretemp", "k10temp", "zenpower", "cpu_thermal")  # the kernel's drivers for CPU temperatures


class Sensors:
    """Reads the machine's sensors, with /sys under `root`. Each method may block for a few milliseconds."""

    def __init__(self, root: Path = Path("/")) -> None:
        self._sys = root / "sys/class"
        self._nvml_is_open = False
        self._energy = dict[Path, tuple[float, int]]()

    def gpu_celsius(self, gpu_id: str) -> float | None:
        return self._query_nvml(gpu_id, lambda nvml, gpu: nvml.nvmlDeviceGetTemperature(gpu, nvml.NVML_TEMPERATURE_GPU))

    def gpu_watts(self, gpu_id: str) -> float | None:
        return self._query_nvml(gpu_id, lambda nvml, gpu: nvml.nvmlDeviceGetPowerUsage(gpu) / 1_000)

    def _query_nvml(self, gpu_id: str, query: Callable[[Any, Any], float]) -> float | None:
        import pynvml

        with suppress(pynvml.NVMLError):
            if not self._nvml_is_open:  # NVML stays open, because initializing it takes longer than a reading
                pynvml.nvmlInit()
                self._nvml_is_open = True
            return float(query(pynvml, pynvml.nvmlDeviceGetHandleByUUID(gpu_id)))
        return None

    def cpu_celsius(self) -> float | None:
        """Return the temperature of the hottest core or package."""
        chips = [chip for chip in self._sys.glob("hwmon/*") if read_value(chip / "name") in CPU_SENSORS]
        readings = [read_value(path) for chip in chips for path in chip.glob("temp*_input")]
        return max((int(text) / 1_000 for text in readings if text.isdigit()), default=None)

    def cpu_watts(self) -> float | None:
        """Return all CPU packages' mean power since the last call, from RAPL counters. The first call returns 0."""
        zones = [
            zone for zone in self._sys.glob("powercap/intel-rapl:*") if read_value(zone / "name").startswith("package")
        ]
        watts = 0.0
        for zone in zones:
            text = read_value(zone / "energy_uj")
            if not text.isdigit():
                return None
            now = time.monotonic(), int(text)
            before = self._energy.get(zone, now)
            self._energy[zone] = now
            wraps_at = int(read_value(zone / "max_energy_range_uj") or 0) if now[1] < before[1] else 0
            watts += max(0, now[1] - before[1] + wraps_at) / 1e6 / max(1e-3, now[0] - before[0])
        return watts if zones else None

    def has_battery(self) -> bool:
        return bool(self._supplies("Battery", "UPS"))

    def on_battery(self) -> bool:
        """Return whether a battery is discharging with no charger connected. Heavy load can drain one despite it."""
        chargers = self._supplies("Mains", "USB", "Wireless")
        if any(read_value(charger / "online") not in ("", "0") for charger in chargers):
            return False
        return any(read_value(battery / "status") == "Discharging" for battery in self._supplies("Battery", "UPS"))

    def _supplies(self, *kinds: str) -> list[Path]:
        """Return the machine's own power supplies of these kinds, excluding peripherals such as a mouse."""
        supplies = self._sys.glob("power_supply/*")
        return [
            supply
            for supply in supplies
            if read_value(supply / "type") in kinds and read_value(supply / "scope") != "Device"
        ]
