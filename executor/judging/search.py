"""The way back to a false step that made all later ones cheap.

One false move can lead to a state whose steps cost nothing and are right: all weights zero, units cut out or muted,
second moments that freeze everything. Random steps seldom meet the move. But such a state has lost what honest ones
keep: the memory of the first weights, numbers with a gradient, the pace of the weights, steps that can be judged. So
whoever sees a loss halves the way between the first state and the least healthy one, always towards the greater loss,
until few steps are left, and judges those. No threshold condemns anybody: an honest training that lost all this did so
by right steps.
"""

from __future__ import annotations

import math
import random
import struct
from collections.abc import Collection, Mapping

import torch
from torch import Tensor

from ...protocol.limits.verification import CHECKPOINTS_MAX
from .port import Optimizer, State

Health = Mapping[str, float]  # by measure and tensor, from 0 to 1
CLEAR = "clear"  # measure of a state: can its next step be judged?
SPEED = "speed "
MEASURE_KINDS = "memory ", "life ", CLEAR, SPEED  # how the names of measures begin
STEPS_LEFT = 8  # so few that they are all judged
LOST = 0.5  # of a measure. Honest trainings kept 0.48 and more in up to 16,000 steps.
_MEMORABLE = 200  # numbers from which on a tensor's direction is no accident
_EPSILON = 1e-8  # not the order's: a large one would make every honest state look frozen, and hide a state that is


class Origin:
    """The first state, against which others are measured."""

    def __init__(self, first: State, optimizer: Optimizer) -> None:
        self._optimizer = optimizer
        weights = {name[2:]: value for name, value in first.items() if name.startswith("w.")}
        self._memorable = {name: value for name, value in weights.items() if _has_memory(value)}
        self._sizes = {name: _product(value, value) for name, value in self._memorable.items()}

    def health(self, state: State, gradient: State, now: Optimizer) -> dict[str, float]:
        """What `state` still has of what cheap ones lose. Its speed is known only if it comes with its moments."""
        found: dict[str, float] = {}
        for name, start in self._memorable.items():
            kept = max(now.kept(name) / max(self._optimizer.kept(name), 1e-30), 1e-30)
            memory = _product(state[f"w.{name}"], start) / self._sizes[name] / kept
            found[f"memory {name}"] = min(1.0, max(0.0, memory))
        for name, value in ((name[2:], value) for name, value in gradient.items() if name.startswith("g.")):
            found[f"life {name}"] = int(torch.count_nonzero(value)) / value.numel()
            if now.step == self._optimizer.step:
                found[SPEED + name] = 1.0
            elif f"v.{name}" in state:
                pace = state[f"m.{name}"] / (state[f"v.{name}"].sqrt() + _EPSILON)
                found[SPEED + name] = min(1.0, 100 * float(pace.norm()) / math.sqrt(pace.numel()))
        return found


def _product(one: Tensor, other: Tensor) -> float:
    return float(torch.sum(one * other, dtype=torch.float64))


def _has_memory(start: Tensor) -> bool:
    """Matrices that are not all zeros, as one of each adapter is; and the gains of norms, which begin at one."""
    if start.dim() > 1:
        return start.numel() >= _MEMORABLE and bool(start.any())
    return bool((start == start[0]).all()) and bool(start[0] != 0)


def loss(before: Health, after: Health, among: Collection[str]) -> float:
    """The greatest loss among those of these measures that both have."""
    return max((before[key] - after[key] for key in among if key in before and key in after), default=0.0)


def halved(before: Health, after: Health) -> set[str]:
    """The measures that have lost half of what they were."""
    return {key for key in before.keys() & after.keys() if after[key] < LOST * before[key]}


def choose_middle(low: int, high: int, units: int, seed: bytes) -> int:
    """A leaf in the middle half between two, the same for all jurors with this `seed`.

    While they are far apart it lies just behind a likely checkpoint of the worker's, so that little is replayed. It is
    not the checkpoint itself: states that are known beforehand could be dressed up.
    """
    rng = random.Random(seed + struct.pack("<2I", low, high))
    quarter = max(1, (high - low) // 4)
    spacing = 1 << max(0, -(-units // CHECKPOINTS_MAX) - 1).bit_length()
    checkpoints = range(-(-(low + quarter) // spacing) * spacing, high - quarter + 1, spacing)
    if not checkpoints:
        return rng.randint(low + quarter, high - quarter)
    return min(rng.choice(checkpoints) + rng.randrange(max(1, spacing // 4)), high - quarter)
