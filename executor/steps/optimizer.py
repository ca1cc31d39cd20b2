"""AdamW, Adam and SGD with PyTorch's own kernels: one pass over a state, one launch for each parameter group.

Their last bits depend on the CPU model. Jurors allow for that: they compare weights and moments with the formula, to
within the rounding of each number (`executor/judging/update.py`).
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache

import numpy as np
import torch
from torch import Tensor

from ...protocol.limits.shared import MICRO
from ...protocol.order import TrainOrder
from .optimizer_table import OptimizerTable

DEFAULT_EPSILON = 1e-8
_NANO = 1_000_000_000
_COUNTS = 1_024


@dataclass(frozen=True, slots=True)
class GroupStep:
    """The settings of one parameter group at step number `step`."""

    step: int
    rate: float
    decay: float
    beta1: float  # SGD's momentum
    beta2: float  # 0 for SGD, which has no second moments
    coupled: bool  # whether decay is added to the gradient, as SGD and Adam have it; AdamW takes it from the weights
    epsilon: float = DEFAULT_EPSILON
    dampening: float = 0.0
    nesterov: bool = False

    def update(
        self,
        weights: list[Tensor],
        moments: list[Tensor],
        squares: list[Tensor],
        gradient: list[Tensor],
    ) -> None:
        """Make the step in place: all but the gradient change. SGD has no `squares`."""
        if self.beta2:
            kernel = torch._fused_adam_ if self.coupled else torch._fused_adamw_
            count = _step_counts(weights[0].device, self.step // _COUNTS)[self.step % _COUNTS]
            kernel(
                weights, gradient, moments, squares, [], [count] * len(weights),
                lr=self.rate, beta1=self.beta1, beta2=self.beta2, weight_decay=self.decay, eps=self.epsilon,
                amsgrad=False, maximize=False,
            )  # fmt: skip
        elif self.beta1 and (self.dampening or self.nesterov or not weights[0].is_cpu):
            torch._fused_sgd_(
                weights, gradient, moments, weight_decay=self.decay, momentum=self.beta1, lr=self.rate,
                dampening=self.dampening, nesterov=self.nesterov, maximize=False, is_first_step=False,
            )  # fmt: skip
        else:
            # The fused kernel refuses a momentum of zero. It also rounds in another order, and a CPU must still
            # reproduce jobs of earlier releases.
            torch._foreach_mul_(moments, self.beta1)
            torch._foreach_add_(moments, gradient)
            torch._foreach_add_(moments, weights, alpha=self.decay)
            torch._foreach_add_(weights, moments, alpha=-self.rate)


@lru_cache(maxsize=4)
def _step_counts(device: torch.device, block: int) -> Tensor:
    """Adam's kernel reads the number of its step from the device. A table saves a launch in each step."""
    return torch.arange(block * _COUNTS + 1, (block + 1) * _COUNTS + 1, device=device).float()


@dataclass(frozen=True, slots=True)
class OptimizerStep:
    """All parameter groups at step number `step`."""

    step: int
    groups: Sequence[GroupStep]
    schedule: OptimizerSchedule

    @property
    def rate(self) -> float:
        """The learning rate that progress reports: the first group's."""
        return self.groups[0].rate

    def of(self, name: str) -> GroupStep:
        """The group of a trained tensor."""
        return self.groups[self.schedule.group_of[name]]

    def update(
        self,
        weights: list[Tensor],
        moments: list[Tensor],
        squares: list[Tensor],
        gradient: list[Tensor],
    ) -> None:
        """Make the step in place. The lists are in the program's order; SGD has no `squares`."""
        for group, members in zip(self.groups, self.schedule.members, strict=True):
            group.update(*(part and [part[at] for at in members] for part in (weights, moments, squares, gradient)))


class OptimizerSchedule:
    """The optimizer of an order at each of its steps. `names` are the trained tensors, in the program's order."""

    def __init__(self, order: TrainOrder, names: Sequence[str], table: OptimizerTable | None = None) -> None:
        self._order, self._table = order, table
        self.group_of: Mapping[str, int] = dict(
            zip(names, [0] * len(names) if table is None else table.group.tolist(), strict=True)
        )
        self.members: list[list[int]] = [[] for _ in range(1 if table is None else table.groups)]
        for place, group in enumerate(self.group_of.values()):
            self.members[group].append(place)

    def at(self, step: int) -> OptimizerStep:
        """Its settings at `step`."""
        order = self._order
        rows = [_named_settings(order, step)] if self._table is None else self._table.row(step)
        count = step + (order.optimizer_steps or 0)
        groups = [
            GroupStep(
                count,
                rate=row["lr"],
                decay=row["weight_decay"],
                beta1=row["beta1"],
                beta2=row.get("beta2", 0.0),
                coupled=order.optimizer != "adamw",
                epsilon=row.get("eps", DEFAULT_EPSILON),
                dampening=row.get("dampening", 0.0) if count else 0.0,  # PyTorch's momentum begins as the gradient
                nesterov=bool(row.get("nesterov")),
            )
            for row in rows
        ]
        return OptimizerStep(step, groups, self)


def table_of(order: TrainOrder, tensors: int) -> OptimizerTable:
    """The table that an order without one implies, for so many trained `tensors`."""
    settings = {name: np.array([[value]]) for name, value in _named_settings(order, 0).items()}
    if order.warmup or order.schedule != "constant":
        settings["lr"] = np.array([_named_rate(order, step) for step in range(order.steps)])[:, None]
    return OptimizerTable(np.zeros(tensors, np.int64), settings)


def _named_settings(order: TrainOrder, step: int) -> dict[str, float]:
    common = {
        "lr": _named_rate(order, step),
        "weight_decay": order.weight_decay_micro / MICRO,
        "beta1": order.beta1_micro / MICRO,
    }
    if order.optimizer == "sgd":
        return common | {"dampening": 0.0, "nesterov": 0.0}
    return common | {"beta2": order.beta2_micro / MICRO, "eps": DEFAULT_EPSILON}


def _named_rate(order: TrainOrder, step: int) -> float:
    rate = order.learning_rate_nano / _NANO
    if step < order.warmup:
        return round(rate * (step + 1) / order.warmup, 12)
    done = (step - order.warmup) / max(1, order.steps - order.warmup)
    match order.schedule:
        case "constant":
            return rate
        case "linear":
            return round(rate * (1 - done), 12)
        case "cosine":
            # the last bits of a cosine differ between C libraries
            return round(rate * (0.5 + 0.5 * math.cos(math.pi * done)), 12)
