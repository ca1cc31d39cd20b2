"""The options by which a machine's owner limits its node."""

# ruff: noqa: RUF009 -- `setting` returns dataclass fields

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import partial

from ...common.options import Duration, setting
from ...protocol.errors import LocalError
from ...protocol.limits.shared import MICRO
from ...protocol.slots import SLOT_MEMORY_MIN_MB
from .hours import Hours, parse_hours

NODE_MEMORY_MB = 500  # the node itself, and the process that has torch loaded
MEMORY_MIN_MB = NODE_MEMORY_MB + SLOT_MEMORY_MIN_MB
DISK_MIN_MB = 100
_UNITS = {"": MICRO, **{name: 1_000**power for power, name in enumerate("KMGT", 1)}}
_UNITS |= {f"{name}I": 1_024**power for power, name in enumerate("KMGT", 1)}


def parse_size(text: str, *, field: str, min_mb: int) -> int:
    """Convert `8G`, `1.5GB`, `512MiB` or a plain number of MB to bytes. Raises LocalError if it is invalid."""
    match = re.fullmatch(r"\s*([0-9]{1,15}(?:\.[0-9]+)?)\s*(?:([KMGT]I?)B?)?\s*", str(text).upper())
    if match is None:
        raise LocalError(f"{text!r} is not a size", field=field, fix="write it as 8G, 8GiB or 8000M")
    size: int = round(float(match[1]) * _UNITS[match[2] or ""])
    if size < min_mb * MICRO:
        fix = f"allow at least {min_mb} MB; a number without a unit is in MB"
        raise LocalError(f"{size / MICRO:g} MB are too little for a node", field=field, fix=fix)
    return size


def _in_range(value: float, *, field: str, low: float, high: float, unit: str) -> float:
    if not low <= value <= high:  # also NaN, which click's ranges let through
        raise LocalError(f"{value:g} is out of range", field=field, fix=f"give {low:g} to {high:g} {unit}")
    return value


@dataclass(frozen=True, slots=True, kw_only=True)
class OwnerConfig:
    """The owner's limits on when a node works and what it may use. Sizes are in bytes."""

    hours: Hours | None = setting(
        None,
        "Work only in these hours of local time, as in 22-7 or 22:30-07:00.",
        metavar="START-END",
        parse=parse_hours,
    )
    max_temperature: float | None = setting(
        None,
        "Pause while a GPU or the CPU is hotter than this. Work resumes 5 degrees lower. A hot CPU stops all slots.",
        metavar="CELSIUS",
        type=float,
        parse=partial(_in_range, field="max-temperature", low=20, high=120, unit="degrees Celsius"),
    )
    max_power: float | None = setting(
        None,
        "Pause while the GPUs and the CPU together draw more than this. "
        "Work resumes when the mean of 5 s is 10 % lower.",
        metavar="WATTS",
        type=float,
        parse=partial(_in_range, field="max-power", low=1, high=100_000, unit="watts"),
    )
    allow_battery: bool = setting(False, "Also work while the machine runs on battery.")
    allow_sleep: bool = setting(
        False, "Let the machine sleep even while the node has work.", flag="--allow-sleep/--no-allow-sleep"
    )
    when_idle: float | None = setting(
        None,
        "Work only after nobody else has used this machine for this long. A bare number is in minutes.",
        type=Duration(0, 1_440, "minutes"),
    )
    max_memory: int | None = setting(
        None,
        "Maximum RAM for the node with all its processes, as in 8G. Jobs may have almost half of it.",
        metavar="SIZE",
        parse=partial(parse_size, field="max-memory", min_mb=MEMORY_MIN_MB),
    )
    max_disk: int | None = setting(
        None,
        "Maximum disk space for the data, checkpoints and results of jobs, as in 200G. With less space, verified "
        "jobs write fewer checkpoints to the disk and take longer to replay steps for jurors. "
        "Checkpoints and the folders and caches of scripts share one half. Data, results and downloaded or converted "
        "weights share the other. The journal, the node's logs, "
        "added models and a checkpoint in transit are not counted.",
        metavar="SIZE",
        parse=partial(parse_size, field="max-disk", min_mb=DISK_MIN_MB),
    )

    def memory_share(self, requested_bytes: int, slot_count: int = 1) -> int:
        """Cap the RAM for one use (jobs, verification or language models) according to --max-memory.

        The cap is half of what remains after the node's own needs, or more if the slots would otherwise be too small
        for any job.
        """
        if self.max_memory is None:
            return requested_bytes
        available = self.max_memory - NODE_MEMORY_MB * MICRO
        return min(requested_bytes, available, max(available // 2, slot_count * SLOT_MEMORY_MIN_MB * MICRO))

    @property
    def disk_share(self) -> int | None:
        """The bytes for the blob store, and again for checkpoints and scripts, or None without a limit."""
        return None if self.max_disk is None else self.max_disk // 2
