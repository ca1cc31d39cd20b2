"""Derives a week from a seed: what five people submit, and when the owners of two PCs play or switch off.

Times are seconds since noon of the first day.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import count
from random import Random
from typing import Literal

from cyxnode.simulation.plan import MachineFaultKind

HOUR_S = 3_600
DAY_S = 24 * HOUR_S
PEOPLE = ("ada", "ben", "cleo", "dev", "eli")  # The first two own the PCs.
NIGHT_OFF_SHARES = (0.5, 0.9)  # How many nights each PC is switched off.
POWER_CUT_SHARE = 0.15
GAME_SHARE = 0.6
SHORT_PAUSE_SHARE = 0.3
SUBMISSIONS_PER_DAY = 0.35  # for each person
SWEEP_SHARE = 0.12
ATTACHED_SHARE = 0.15
OVERSIZED_SHARE = 0.05
MODEL_WEIGHTS = (6, 3, 1)  # The popularity of three base models.
FOUNDER_PC = 1  # The PC that is off most nights.
FAULTS_PER_WEEK: dict[MachineFaultKind, int] = {  # on each PC, whether it is on or not
    "slowdown": 7,
    "killed process": 7,
    "device error": 3,
    "held memory": 3,
    "full disk": 2,
}
FAULT_S = (60, HOUR_S)


@dataclass(frozen=True, slots=True)
class Absence:
    """A time in which a PC is not available for jobs."""

    kind: Literal["game", "shutdown", "power cut"]
    begin_s: float
    end_s: float


@dataclass(frozen=True, slots=True)
class Submission:
    """One command, which submits `jobs` equal jobs of `work_s` seconds each on the faster PC."""

    person: str
    at_s: float
    jobs: int
    work_s: float
    model: int
    is_attached: bool = False  # The command keeps following its job, on a laptop that is mostly closed.
    is_oversized: bool = False  # The job needs more VRAM than either PC has.


def _time_s(day: int, hour: float) -> float:
    return day * DAY_S + (hour - 12) * HOUR_S


def absences(seed: int, pc: int) -> Iterator[Absence]:
    """Yield a PC's absences in order. They go on after the week, while the last jobs finish."""
    rng = Random(f"{seed}/absences/{pc}")
    for day in count():
        if rng.random() < SHORT_PAUSE_SHARE:
            begin_s = _time_s(day, rng.uniform(13, 17))
            yield Absence("game", begin_s, begin_s + rng.uniform(15, 900))
        if rng.random() < GAME_SHARE:
            begin_s = _time_s(day, rng.uniform(18, 20))
            yield Absence("game", begin_s, begin_s + rng.uniform(1, 3) * HOUR_S)
        if rng.random() < NIGHT_OFF_SHARES[pc]:
            is_cut = rng.random() < POWER_CUT_SHARE
            begin_s = _time_s(day, rng.uniform(23, 25))
            yield Absence("power cut" if is_cut else "shutdown", begin_s, _time_s(day + 1, rng.uniform(7, 10)))


def machine_faults(seed: int, pc: int) -> Iterator[tuple[float, MachineFaultKind, float]]:
    """Yield the time, kind and duration of a PC's faults in order, without end."""
    rng = Random(f"{seed}/machine faults/{pc}")
    at_s = 0.0
    while True:
        at_s += rng.expovariate(sum(FAULTS_PER_WEEK.values())) * 7 * DAY_S
        [kind] = rng.choices(list(FAULTS_PER_WEEK), list(FAULTS_PER_WEEK.values()))
        yield at_s, kind, rng.uniform(*FAULT_S)


def submissions(seed: int, days: float, load: float = 1.0) -> list[Submission]:
    """Return the commands of the first `days` days in order. People submit between 8 in the morning and midnight."""
    commands = []
    for person in PEOPLE:
        rng = Random(f"{seed}/submissions/{person}")
        waking_days = 0.25  # Noon is a quarter into the 16 waking hours.
        while True:
            waking_days += rng.expovariate(load * SUBMISSIONS_PER_DAY)
            at_s = _time_s(int(waking_days), 8 + 16 * (waking_days % 1))
            if at_s >= days * DAY_S:
                break
            commands.append(_submission(rng, person, at_s))
    return sorted(commands, key=lambda command: command.at_s)


def _submission(rng: Random, person: str, at_s: float) -> Submission:
    [model] = rng.choices(range(len(MODEL_WEIGHTS)), MODEL_WEIGHTS)
    if rng.random() < SWEEP_SHARE:
        return Submission(person, at_s, rng.randint(4, 8), rng.uniform(0.5, 1.5) * HOUR_S, model)
    work_s = rng.uniform(1, 6) * HOUR_S
    return Submission(person, at_s, 1, work_s, model, rng.random() < ATTACHED_SHARE, rng.random() < OVERSIZED_SHARE)
