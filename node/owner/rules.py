"""The owner's rules, each of which is polled to learn whether work must stop, and on which slots."""

from __future__ import annotations

import math
import os
import time
from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from statistics import fmean

from ...common.wsl import is_wsl2
from ...executor.device.gpus import used_by_others
from ...executor.device.sensors import Sensors
from ...executor.device.usage import ForeignUsage, Usage, family_memory_bytes
from ...protocol.errors import LocalError
from ...protocol.limits.shared import MICRO
from ...protocol.slots import DeviceSlot
from ..status.pauses import PAUSED_AFTER_JOB, PAUSED_NOW
from .chosen_hours import hours_in_force
from .config import OwnerConfig
from .hours import Hours
from .pausing import AFTER_JOB_FILE, PAUSE_FILE

POLL_INTERVAL_S = 0.5
COOLING_CELSIUS = 5.0  # Work resumes this far below the temperature limit.
RESUME_SHARE = 0.9  # Work resumes below this fraction of the power or memory limit.
POWER_MEAN_S = 5.0  # the draw falls as soon as work stops, so work resumes by the mean over this time
IDLE_CHECK_S = 5.0
# The machine counts as in use when other programs take this share of one core, or of a GPU.
CORES_USED = 0.25
GPU_USED = 0.1
UNKNOWN_GPU_LOAD = "the driver does not report who uses the GPU (fix: `up --reset` without --when-idle)"
UNSEEN_WINDOWS = (
    "WSL2 cannot see whether Windows is in use (fix: `up --reset` without --when-idle, and with --hours instead)"
)
USED_CHECKS = 3  # The usage must last for this many consecutive checks, so that brief spikes are ignored.


@dataclass(frozen=True, slots=True)
class StopReason:
    """A rule's reason to stop work.

    A `brief` stop may be over within seconds, so jobs are frozen first and paused only if it lasts.
    """

    why: str
    slot: str | None = None  # None stops all slots.
    brief: bool = False
    after_job: bool = False  # The jobs that have begun are finished first.
    until_ms: int = field(default=0, compare=False)  # The Unix time at which the stop ends, or 0 if that is unknown.
    needs_owner: bool = field(default=False, compare=False)  # It lasts until the owner does what `why` says.


class Rule:
    """A condition that is checked every `interval_s` seconds, in a thread if the rule is `blocking`."""

    interval_s = POLL_INTERVAL_S
    blocking = False

    @property
    def occasion(self) -> str:
        """When the rule stops work by itself, as in "on battery power", or an empty string if it never does."""
        return ""

    def check(self, now_s: float) -> list[StopReason]:
        """Return the current reasons to stop work. `now_s` is the time on a monotonic clock."""
        raise NotImplementedError


@dataclass
class PauseRule(Rule):
    """Stops work while the file of `cyxnode pause` exists, so that a pause survives a restart."""

    folder: Path

    def check(self, now_s: float) -> list[StopReason]:
        if os.access(f"{self.folder}/{PAUSE_FILE}", os.F_OK):  # This poll costs a fraction of `Path.exists`.
            return [StopReason(PAUSED_NOW, needs_owner=True)]
        if os.access(f"{self.folder}/{AFTER_JOB_FILE}", os.F_OK):
            return [StopReason(PAUSED_AFTER_JOB, after_job=True, needs_owner=True)]
        return []


@dataclass
class HoursRule(Rule):
    """Stops work outside the working hours, which the owner can change in the identity's `folder` at any time."""

    configured_hours: Hours | None
    unix_s: Callable[[], float] = time.time
    folder: Path | None = None
    hours: Hours | None = field(init=False)  # None means all day.

    def __post_init__(self) -> None:
        self.hours = self.configured_hours

    @property
    def occasion(self) -> str:
        return "" if self.hours is None else f"outside its working hours ({self.hours})"

    def check(self, now_s: float) -> list[StopReason]:
        if self.folder is not None:
            try:
                self.hours = hours_in_force(self.folder, self.configured_hours)
            except LocalError:  # Buyers see the reason, so it does not name the file's path.
                return [
                    StopReason("its working hours cannot be read (fix: set them again in the studio)", needs_owner=True)
                ]
        unix_s = self.unix_s()
        if self.hours is None or self.hours.contains(unix_s):
            return []
        begin_s, _ = self.hours.period(int(unix_s // 60))
        # Buyers see the next start by their own clocks, so the reason has no times in this machine's zone.
        return [StopReason("outside its working hours", until_ms=1_000 * begin_s)]

    def working_period(self, at_ms: int) -> tuple[float, float]:
        """Return the Unix times in ms between which the node works next, from `at_ms` on."""
        if self.hours is None:
            return 0, math.inf
        begin_s, end_s = self.hours.period(int(at_ms // 60_000))
        return 1_000 * begin_s, 1_000 * end_s

    def seconds_left(self) -> float:
        return math.inf if self.hours is None else self.hours.seconds_left(self.unix_s())


@dataclass
class BatteryRule(Rule):
    """Stops work on battery power. The stop is brief, since a charger is often unplugged only for a moment."""

    sensors: Sensors
    blocking = True
    occasion = "on battery power"

    def check(self, now_s: float) -> list[StopReason]:
        return [StopReason("running on battery (--allow-battery)", brief=True)] if self.sensors.on_battery() else []


@dataclass
class TemperatureRule(Rule):
    """Stops work while a sensor is too hot or unreadable: one `slot` for a GPU, and all slots for the CPU."""

    limit: float
    device: str
    read: Callable[[], float | None]
    slot: str | None = None
    blocking = True
    occasion = "when it is too hot"
    _hot: bool = False

    def check(self, now_s: float) -> list[StopReason]:
        if (celsius := self.read()) is None:
            return [StopReason(f"the temperature of {self.device} cannot be read", self.slot, brief=True)]
        self._hot = celsius > self.limit - COOLING_CELSIUS * self._hot
        message = f"{self.device} went above {self.limit:g} °C, and must cool to {self.limit - COOLING_CELSIUS:g} °C"
        return [StopReason(message, self.slot, brief=True)] if self._hot else []


@dataclass
class PowerRule(Rule):
    """Stops work while the sum of all power meters is above the limit, or one of them is unreadable."""

    limit: float
    meters: Sequence[Callable[[], float | None]]
    blocking = True
    occasion = "when it draws too much power"
    _over: bool = False
    _recent: deque[float] = field(default_factory=lambda: deque(maxlen=round(POWER_MEAN_S / POLL_INTERVAL_S)))

    def check(self, now_s: float) -> list[StopReason]:
        readings = [read() for read in self.meters]
        if None in readings:
            return [StopReason("the power draw cannot be read", brief=True)]
        watts = sum(filter(None, readings))
        self._recent.append(watts)
        self._over = max(watts, fmean(self._recent)) > RESUME_SHARE * self.limit if self._over else watts > self.limit
        return [StopReason(f"the power draw went above {self.limit:g} W", brief=True)] if self._over else []


@dataclass
class MemoryRule(Rule):
    """Stops work when the node's processes together exceed the RAM limit, even if each is within its own."""

    limit_bytes: int
    read: Callable[[int], int] = family_memory_bytes
    interval_s = 1.0
    blocking = True
    occasion = "when it uses too much RAM"
    _over: bool = False

    def check(self, now_s: float) -> list[StopReason]:
        threshold = round(self.limit_bytes * (RESUME_SHARE if self._over else 1))
        self._over = self.read(threshold) > threshold
        return [StopReason(f"its processes went above {self.limit_bytes // MICRO} MB of RAM")] if self._over else []


@dataclass
class IdleRule(Rule):
    """Stops work until no other program has used the machine for `idle_s` seconds.

    Usage before the node started is unknown, so the machine initially counts as in use.
    """

    idle_s: float
    read_usage: Callable[[], Usage]
    interval_s = IDLE_CHECK_S
    blocking = True
    occasion = "when its owner uses the machine"
    _in_use: bool = True
    _used_checks: int = 0
    _used_s: float = math.nan

    def check(self, now_s: float) -> list[StopReason]:
        cores, gpu = self.read_usage()
        if math.isnan(self._used_s) or cores >= CORES_USED or gpu is None or gpu >= GPU_USED:
            self._used_checks += 1
            self._used_s = now_s
            self._in_use |= self._used_checks >= USED_CHECKS
        else:
            self._used_checks = 0
            self._in_use &= now_s - self._used_s < self.idle_s
        if gpu is None and self._in_use:
            return [StopReason(UNKNOWN_GPU_LOAD, needs_owner=True)]
        return [StopReason(f"waiting until nobody has used this machine for {self.idle_s / 60:g} min")] * self._in_use


class UnseenOwnerRule(Rule):
    """Stands in for IdleRule under WSL2. The owner's programs are invisible there, so the machine counts as in use."""

    def check(self, now_s: float) -> list[StopReason]:
        return [StopReason(UNSEEN_WINDOWS, needs_owner=True)]


def rules_for(
    config: OwnerConfig,
    folder: Path,
    slots: Sequence[DeviceSlot],
    sensors: Sensors,
    used_servers: Callable[[], Collection[str]] = tuple,
) -> list[Rule]:
    """Build the rules for a node with these slots. Raises LocalError if a rule's sensor is unreadable."""
    rules: list[Rule] = [PauseRule(folder), HoursRule(config.hours, folder=folder)]
    local = [slot for slot in slots if not slot.host and not slot.failure]
    if not config.allow_battery and sensors.has_battery():
        rules.append(BatteryRule(sensors))
    if config.max_temperature is not None:
        fix = "load the coretemp or k10temp kernel module (a virtual machine has neither)"
        readers = _sensor_readers(
            "max-temperature", "temperature", local, sensors.gpu_celsius, sensors.cpu_celsius, fix
        )
        rules += [
            TemperatureRule(config.max_temperature, slot or "the CPU", read, slot) for slot, read in readers.items()
        ]
    if config.max_power is not None:
        fix = "let this user read /sys/class/powercap/intel-rapl:*/energy_uj (a virtual machine has none)"
        readers = _sensor_readers("max-power", "power draw", local, sensors.gpu_watts, sensors.cpu_watts, fix)
        rules.append(PowerRule(config.max_power, list(readers.values())))
    if config.max_memory is not None:
        rules.append(MemoryRule(config.max_memory))
    if config.when_idle is not None and is_wsl2():
        rules.append(UnseenOwnerRule())
    elif config.when_idle is not None:
        read_gpus = partial(used_by_others, required=[slot.gpu_id for slot in local if slot.kind == "cuda"])
        rules.append(IdleRule(60 * config.when_idle, ForeignUsage(read_gpus, used_servers).look))
    return rules


def _sensor_readers(
    flag: str,
    quantity: str,
    slots: Sequence[DeviceSlot],
    read_gpu: Callable[[str], float | None],
    read_cpu: Callable[[], float | None],
    cpu_fix: str,
) -> dict[str | None, Callable[[], float | None]]:
    """Return a reader for each GPU slot's sensor by slot name, and for the CPU's sensor under None.

    Raises LocalError if one is unreadable. The CPU's sensor is optional if all slots are GPUs.
    """
    readers = dict[str | None, Callable[[], float | None]]()
    gpus = [slot for slot in slots if slot.kind == "cuda"]
    for slot in gpus:
        readers[slot.name] = partial(read_gpu, slot.gpu_id)
        if read_gpu(slot.gpu_id) is None:
            fix = f"check that `nvidia-smi` shows it, or leave out --{flag}"
            raise LocalError(f"NVML does not report the {quantity} of {slot.name}", field=flag, fix=fix)
    if read_cpu() is not None:
        readers[None] = read_cpu
    elif not gpus or len(gpus) < len(slots):
        raise LocalError(f"the CPU's {quantity} cannot be read", field=flag, fix=f"{cpu_fix}, or leave out --{flag}")
    return readers
