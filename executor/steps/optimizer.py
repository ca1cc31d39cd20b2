"""Applies an order's optimizer and learning rate schedule, with one fused launch per parameter group.

The last bits depend on the CPU model. Jurors allow for that: they compare weights and moments with the formula, to
within the rounding of each number (`executor/judging/update.py`).
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

import numpy as np

from ...protocol.limits.shared import MICRO
from ...protocol.order import TrainOrder
from ..optimizers.base import GroupStep
from ..optimizers.registry import OPTIMIZERS
from .optimizer_table import OptimizerTable

if TYPE_CHECKING:
    from torch import Tensor

NANO = 1_000_000_000
ORDER_FIELDS = {
    "lr": ("learning_rate_nano", NANO),
    "weight_decay": ("weight_decay_micro", MICRO),
    "beta1": ("beta1_micro", MICRO),
    "beta2": ("beta2_micro", MICRO),
}
"""The settings that an order can hold without a table, each with its field and scale."""


@dataclass(frozen=True, slots=True)
class OptimizerStep:
    """The hyperparameters of all parameter groups at one step."""

    step: int
    groups: Sequence[GroupStep]
    schedule: OptimizerSchedule

    @property
    def rate(self) -> float:
        """The first group's learning rate, which is shown in progress reports."""
        return self.groups[0].rate

    def of(self, name: str) -> GroupStep:
        """Return the parameter group of the trainable tensor `name`."""
        return self.groups[self.schedule.group_of[name]]

    def update(
        self,
        weights: list[Tensor],
        moments: list[Tensor],
        squares: list[Tensor],
        gradient: list[Tensor],
    ) -> None:
        """Update weights and optimizer state in place. The lists follow the graph's parameter order."""
        for group, members in zip(self.groups, self.schedule.members, strict=True):
            group.update(
                *(part and [part[index] for index in members] for part in (weights, moments, squares, gradient))
            )


class OptimizerSchedule:
    """The optimizer of an order at each of its steps. `names` are the trained tensors, in the program's order."""

    def __init__(self, order: TrainOrder, names: Sequence[str], table: OptimizerTable | None = None) -> None:
        self._order = order
        self._table = table
        self.group_of: Mapping[str, int] = dict(
            zip(names, [0] * len(names) if table is None else table.group.tolist(), strict=True)
        )
        self.members: list[list[int]] = [[] for _ in range(1 if table is None else table.groups)]
        for index, group in enumerate(self.group_of.values()):
            self.members[group].append(index)

    def at(self, step: int) -> OptimizerStep:
        """Return the optimizer with its hyperparameters at `step`."""
        order = self._order
        rows = [_settings_from_order(order, step)] if self._table is None else self._table.row(step)
        count = step + (order.optimizer_steps or 0)
        return OptimizerStep(step, [OPTIMIZERS[order.optimizer].at(count, row) for row in rows], self)


def table_of(order: TrainOrder, tensors: int) -> OptimizerTable:
    """Build the table equivalent to an order's own optimizer fields, for `tensors` trainable tensors."""
    settings = {name: np.array([[value]]) for name, value in _settings_from_order(order, 0).items()}
    if order.warmup or order.schedule != "constant":
        settings["lr"] = np.array([_scheduled_rate(order, step) for step in range(order.steps)])[:, None]
    return OptimizerTable(np.zeros(tensors, np.int64), settings)


def _settings_from_order(order: TrainOrder, step: int) -> dict[str, float]:
    optimizer_class = OPTIMIZERS[order.optimizer]
    settings = {
        name: getattr(order, field) / scale
        for name, (field, scale) in ORDER_FIELDS.items()
        if name in optimizer_class.ranges
    }
    return {**settings, **optimizer_class.implied, "lr": _scheduled_rate(order, step)}


def _scheduled_rate(order: TrainOrder, step: int) -> float:
    rate = order.learning_rate_nano / NANO
    if step < order.warmup:
        return round(rate * (step + 1) / order.warmup, 12)
    progress = (step - order.warmup) / max(1, order.steps - order.warmup)
    match order.schedule:
        case "constant":
            return rate
        case "linear":
            return round(rate * (1 - progress), 12)
        case "cosine":
            # the last bits of a cosine differ between C libraries
            return round(rate * (0.5 + 0.5 * math.cos(math.pi * progress)), 12)
