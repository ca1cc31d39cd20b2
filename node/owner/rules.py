"""The owner's rules. Each one is asked again and again whether work must stop, and on which slots."""

from __future__ import annotations

import math
import time
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import fmean

from ...executor.device.sensors import Sensors
from ...executor.device.usage import ForeignUsage, Usage, family_memory_bytes
from ...protocol.errors import LocalError
from ...protocol.limits.shared import MICRO
from ...protocol.slots import DeviceSlot
from .config import OwnerConfig
from .hours import Hours

PAUSE_FILE = "paused"  # in the identity's folder
CHECK_S = 0.5
COOLING_CELSIUS = 5.0  # below the limit at which work resumes
RESUME_SHARE = 0.9  # of the limit on power or memory, below which work resumes
POWER_MEAN_S = 5.0  # the draw falls as soon as work stops, so work resumes by the mean over this time
IDLE_CHECK_S = 5.0
CORES_USED, GPU_USED = 0.25, 0.1  # from which others count as using this machine: of one core, and of a GPU
USED_CHECKS = 3  # in a row: nobody minds a moment


@dataclass(frozen=True, slots=True)
class StopReason:
    """`brief`: it may well be over in seconds, so jobs are frozen before they are handed over."""

    why: str
    slot: str | None = None  # None: all of them
    brief: bool = False


class Rule:
    """A `blocking` rule is checked in a thread."""

    interval_s = CHECK_S
    blocking = False

    def check(self, now_s: float) -> list[StopReason]:
        """What must stop now. `now_s` is monotonic."""
        raise NotImplementedError


@dataclass
class PauseRule(Rule):
    """`cyxnode pause` leaves a file, so that it outlasts a restart."""

    folder: Path

    def check(self, now_s: float) -> list[StopReason]:
        return (
            [StopReason("the owner has stopped work until `cyxnode resume`")]
            if (self.folder / PAUSE_FILE).exists()
            else []
        )


@dataclass
class HoursRule(Rule):
    hours: Hours
    unix_s: Callable[[], float] = time.time

    def check(self, now_s: float) -> list[StopReason]:
        return [] if self.hours.contains(self.unix_s()) else [StopReason(f"outside its working hours, {self.hours}")]

    def seconds_left(self) -> float:
        return self.hours.seconds_left(self.unix_s())


@dataclass
class BatteryRule(Rule):
    """Brief, since a charger is often unplugged only to be moved."""

    sensors: Sensors
    blocking = True

    def check(self, now_s: float) -> list[StopReason]:
        return [StopReason("running on battery (--allow-battery)", brief=True)] if self.sensors.on_battery() else []


@dataclass
class TemperatureRule(Rule):
    """For one sensor: a GPU's stops its `slot`, the CPU's all slots. So does a sensor that stops answering."""

    limit: float
    device: str
    read: Callable[[], float | None]
    slot: str | None = None
    blocking = True
    _hot: bool = False

    def check(self, now_s: float) -> list[StopReason]:
        if (celsius := self.read()) is None:
            return [StopReason(f"the temperature of {self.device} cannot be read", self.slot, brief=True)]
        self._hot = celsius > self.limit - COOLING_CELSIUS * self._hot
        why = f"{self.device} went above {self.limit:g} °C, and must cool to {self.limit - COOLING_CELSIUS:g} °C"
        return [StopReason(why, self.slot, brief=True)] if self._hot else []


@dataclass
class PowerRule(Rule):
    limit: float
    meters: Sequence[Callable[[], float | None]]
    blocking = True
    _over: bool = False
    _recent: deque[float] = field(default_factory=lambda: deque(maxlen=round(POWER_MEAN_S / CHECK_S)))

    def check(self, now_s: float) -> list[StopReason]:
        readings = [read() for read in self.meters]
        if None in readings:
            return [StopReason("the power draw cannot be read", brief=True)]
        self._recent.append(watts := sum(filter(None, readings)))
        self._over = max(watts, fmean(self._recent)) > RESUME_SHARE * self.limit if self._over else watts > self.limit
        return [StopReason(f"the power draw went above {self.limit:g} W", brief=True)] if self._over else []


@dataclass
class MemoryRule(Rule):
    """Each process has a limit of its own. This catches jobs, jurors and models that exceed the total together."""

    limit_bytes: int
    read: Callable[[int], int] = family_memory_bytes
    interval_s = 1.0
    blocking = True
    _over: bool = False

    def check(self, now_s: float) -> list[StopReason]:
        threshold = round(self.limit_bytes * (RESUME_SHARE if self._over else 1))
        self._over = self.read(threshold) > threshold
        return [StopReason(f"its processes went above {self.limit_bytes // MICRO} MB of RAM")] if self._over else []


@dataclass
class IdleRule(Rule):
    """Somebody may have been here a minute ago, so it begins as if the machine were in use."""

    idle_s: float
    look: Callable[[], Usage]
    interval_s = IDLE_CHECK_S
    blocking = True
    _in_use: bool = True
    _used_checks: int = 0
    _used_s: float = math.nan

    def check(self, now_s: float) -> list[StopReason]:
        cores, gpu = self.look()
        if math.isnan(self._used_s) or cores >= CORES_USED or gpu >= GPU_USED:
            self._used_checks = self._used_checks + 1
            self._used_s = now_s
            self._in_use |= self._used_checks >= USED_CHECKS
        else:
            self._used_checks = 0
            self._in_use &= now_s - self._used_s < self.idle_s
        return [StopReason(f"waiting until nobody has used this machine for {self.idle_s / 60:g} min")] * self._in_use


def rules_for(config: OwnerConfig, folder: Path, slots: Sequence[DeviceSlot], sensors: Sensors) -> list[Rule]:
    """The rules of a node with these slots. Raises LocalError for a rule whose sensor cannot be read."""
    rules: list[Rule] = [PauseRule(folder)]
    local = [slot for slot in slots if not slot.host and not slot.failure]
    if config.hours is not None:
        rules.append(HoursRule(config.hours))
    if not config.allow_battery and sensors.has_battery():
        rules.append(BatteryRule(sensors))
    if config.max_temperature is not None:
        fix = "load the coretemp or k10temp kernel module (a virtual machine has neither)"
        found = _readable("max-temperature", "temperature", local, sensors.gpu_celsius, sensors.cpu_celsius, fix)
        rules += [
            TemperatureRule(config.max_temperature, slot or "the CPU", read, slot) for slot, read in found.items()
        ]
    if config.max_power is not None:
        fix = "let this user read /sys/class/powercap/intel-rapl:*/energy_uj (a virtual machine has none)"
        found = _readable("max-power", "power draw", local, sensors.gpu_watts, sensors.cpu_watts, fix)
        rules.append(PowerRule(config.max_power, list(found.values())))
    if config.max_memory is not None:
        rules.append(MemoryRule(config.max_memory))
    if config.when_idle is not None:
        rules.append(IdleRule(60 * config.when_idle, ForeignUsage().look))
    return rules


def _readable(
    flag: str,
    what: str,
    slots: Sequence[DeviceSlot],
    of_gpu: Callable[[str], float | None],
    of_cpu: Callable[[], float | None],
    cpu_fix: str,
) -> dict[str | None, Callable[[], float | None]]:
    """A sensor for each GPU slot by its name, and the CPU's under None. A node on GPUs alone can do without it."""
    found = dict[str | None, Callable[[], float | None]]()
    gpus = [slot for slot in slots if slot.kind == "cuda"]
    for slot in gpus:
        found[slot.name] = partial(of_gpu, slot.gpu_id)
        if of_gpu(slot.gpu_id) is None:
            fix = f"check that `nvidia-smi` shows it, or leave out --{flag}"
            raise LocalError(f"NVML does not report the {what} of {slot.name}", field=flag, fix=fix)
    if of_cpu() is not None:
        found[None] = of_cpu
    elif not gpus or len(gpus) < len(slots):
        raise LocalError(f"the CPU's {what} cannot be read", field=flag, fix=f"{cpu_fix}, or leave out --{flag}")
    return found
