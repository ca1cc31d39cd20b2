"""Converts a network's deadlines between durations and the slot counts that Config stores permanently."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict

import trio

from ...protocol.contract.accounts import Waits
from ...protocol.errors import LocalError
from ...protocol.limits.shared import SLOT_MS
from ..client.rpc import Rpc
from ..limits import SLOT_TIMING_S

DEFAULT_WAITS_S: Mapping[str, int] = {name: slots * SLOT_MS // 1_000 for name, slots in asdict(Waits()).items()}
WAIT_MIN_S = 10
WAIT_MAX_S = 365 * 86_400
WAIT_TOLERANCE = 0.2  # relative tolerance, because measurements of the slot time vary
_UNITS_S = {"d": 86_400, "h": 3_600, "m": 60, "s": 1}
_RENAMED = {"work_grace": "notice", "redraw": "judging"}
_REMOVED = ("verdict", "objection")


def parse_waits(entries: Iterable[str], warn: Callable[[str], None] = lambda text: None) -> dict[str, int]:
    """Parse entries like `judging=1h` into seconds by field name of Waits.

    The names of releases up to 0.3.0 are accepted too. Raises LocalError for an invalid entry.
    """
    overrides_s: dict[str, int] = {}
    for entry in entries:
        raw_name, _, duration = (part.strip() for part in entry.partition("="))
        name = raw_name.replace("-", "_")
        match = re.fullmatch(r"([0-9]{1,9}(?:\.[0-9]{1,3})?) ?([dhms])", duration)
        name = _RENAMED.get(name, name)
        if name not in (*DEFAULT_WAITS_S, *_REMOVED) or name in overrides_s:
            fix = f"give each of these at most once: {', '.join(DEFAULT_WAITS_S).replace('_', '-')}"
            raise LocalError(
                f"{raw_name!r} is {'repeated' if name in overrides_s else 'unknown'}", field="wait", fix=fix
            )
        if match is None or not WAIT_MIN_S <= (seconds := round(float(match[1]) * _UNITS_S[match[2]])) <= WAIT_MAX_S:
            text = f"{duration!r} is not a duration from {format_duration(WAIT_MIN_S)} to {format_duration(WAIT_MAX_S)}"
            fix = "leave it out" if name in _REMOVED else f"write {raw_name}={format_duration(DEFAULT_WAITS_S[name])}"
            raise LocalError(text, field="wait", fix=fix)
        overrides_s[name] = seconds
    for name in _REMOVED:
        if overrides_s.pop(name, None) is not None:
            warn(f"--wait {name} has no effect: an approved claim is paid at once, and there are no objections")
    waits_s = {**DEFAULT_WAITS_S, **overrides_s}
    if waits_s["place_kept"] < waits_s["check_in"]:
        warn("place-kept is shorter than check-in, so a juror can stay registered after it has taken its stake back")
    return overrides_s


async def measure_slot_ms(rpc: Rpc, warn: Callable[[str], None]) -> int:
    """Return the cluster's slot time.

    A new cluster has no performance samples, so its slots are timed, which takes SLOT_TIMING_S. If that fails too, a
    default is returned and `warn` is called.
    """
    with trio.move_on_after(3 * SLOT_TIMING_S):
        await rpc.slot_ms()
        while not rpc.slot_ms_measured:
            await trio.sleep(1)
            await rpc.time()
    slot_ms = await rpc.slot_ms()
    if not rpc.slot_ms_measured:
        warn(f"the slot time could not be measured, so {slot_ms} ms is assumed (fix: give --slot-ms)")
    return slot_ms


def waits_at(slot_ms: int, overrides_s: Mapping[str, int] | None = None) -> Waits:
    """Convert the default deadlines, overridden by `overrides_s`, into slots of `slot_ms`."""
    waits_s = {**DEFAULT_WAITS_S, **(overrides_s or {})}
    return Waits(**{name: 1_000 * seconds // slot_ms for name, seconds in waits_s.items()})


def rescale_waits(waits: Waits, slot_ms: int) -> Waits:
    """Convert deadlines from slots of SLOT_MS to slots of `slot_ms`, keeping their durations."""
    return Waits(**{name: slots * SLOT_MS // slot_ms for name, slots in asdict(waits).items()})


def require_same_waits(existing: Waits, slot_ms: int, overrides_s: Mapping[str, int]) -> None:
    """Raise LocalError if an existing network's deadlines differ from the requested ones."""
    for name, seconds in overrides_s.items():
        actual_s = getattr(existing, name) * slot_ms / 1_000
        if abs(actual_s - seconds) > WAIT_TOLERANCE * seconds:
            text = (
                "the Solana program is permanently initialised with "
                f"{name.replace('_', '-')}={format_duration(actual_s)}"
            )
            raise LocalError(text, field="wait", fix="remove --wait, or deploy with another --program-key")


def describe_waits(waits: Waits, slot_ms: int) -> str:
    """Format deadlines in the syntax of `--wait`."""
    durations = ((name.replace("_", "-"), slots * slot_ms / 1_000) for name, slots in asdict(waits).items())
    return " ".join(f"{name}={format_duration(seconds)}" for name, seconds in durations)


def format_duration(seconds: float) -> str:
    """Format a duration in the largest unit that fits, with three significant digits."""
    unit = next((unit for unit, size in _UNITS_S.items() if seconds >= size), "s")
    return f"{seconds / _UNITS_S[unit]:.3g}{unit}"
