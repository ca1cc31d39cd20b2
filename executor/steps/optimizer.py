"""AdamW, Adam and momentum SGD, with PyTorch's own kernels: one pass over a state.

Their last bits depend on the processor. Jurors allow for that: they hold weights and moments against the formula, to
within the rounding of each number (`executor/judging/rule.py`).
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from functools import lru_cache

import torch
from torch import Tensor

from ...protocol.limits.shared import MICRO
from ...protocol.order import TrainOrder

_NANO = 1_000_000_000
_COUNTS = 1_024


@dataclass(frozen=True, slots=True)
class Optimizer:
    """The values that decide about step number `step`."""

    step: int
    rate: float
    decay: float
    beta1: float  # Momentum
    beta2: float  # 0 for SGD, which has no second moments
    coupled: bool  # whether decay is added to the gradient, as SGD and Adam have it; AdamW takes it from the weights
    kept: float  # what weight decay alone leaves of a first weight until this step: a share
    epsilon: float = 1e-8

    def update(
        self,
        weights: list[Tensor],
        moments: list[Tensor],
        squares: list[Tensor],
        gradient: list[Tensor],
    ) -> None:
        """Make the step in place: all but the gradient change. SGD has no `squares`."""
        if not self.beta2 and self.beta1 and not weights[0].is_cpu:  # the fused kernel refuses a momentum of zero
            torch._fused_sgd_(
                weights, gradient, moments, weight_decay=self.decay, momentum=self.beta1, lr=self.rate, dampening=0.0,
                nesterov=False, maximize=False, is_first_step=False,
            )  # fmt: skip
            return
        if not self.beta2:
            # the fused kernel rounds in another order, and a CPU must still reproduce jobs of earlier releases
            torch._foreach_mul_(moments, self.beta1)
            torch._foreach_add_(moments, gradient)
            torch._foreach_add_(moments, weights, alpha=self.decay)
            torch._foreach_add_(weights, moments, alpha=-self.rate)
            return
        kernel = torch._fused_adam_ if self.coupled else torch._fused_adamw_
        count = _step_counts(weights[0].device, self.step // _COUNTS)[self.step % _COUNTS]
        kernel(
            weights, gradient, moments, squares, [], [count] * len(weights),
            lr=self.rate, beta1=self.beta1, beta2=self.beta2, weight_decay=self.decay, eps=self.epsilon,
            amsgrad=False, maximize=False,
        )  # fmt: skip


@lru_cache(maxsize=4)
def _step_counts(device: torch.device, block: int) -> Tensor:
    """Adam's kernel reads the number of its step from the device. A table saves a launch in each step."""
    return torch.arange(block * _COUNTS + 1, (block + 1) * _COUNTS + 1, device=device).float()


class Recipe:
    """The optimizer that an order names, at each of its steps."""

    def __init__(self, order: TrainOrder) -> None:
        self._order = order
        self._kept = [0.0]
        """Logarithm of what decay leaves, before each step."""

    def at(self, step: int) -> Optimizer:
        """Its values at `step`."""
        order = self._order
        decay, beta1 = order.weight_decay_micro / MICRO, order.beta1_micro / MICRO
        return Optimizer(
            step,
            self._rate(step),
            decay,
            beta1,
            beta2=0.0 if order.optimizer == "sgd" else order.beta2_micro / MICRO,
            coupled=order.optimizer != "adamw",
            kept=math.exp(self._log_kept(step)) if decay else 1.0,
        )

    def _rate(self, step: int) -> float:
        order = self._order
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

    def _log_kept(self, step: int) -> float:
        """Of a coupled decay in Adam it is no more than the order of magnitude: the gradient's size divides it."""
        order = self._order
        decay = order.weight_decay_micro / MICRO
        momentum = order.beta1_micro / MICRO if order.optimizer == "sgd" else 0.0
        while len(self._kept) <= step:
            pull = min(0.999, self._rate(len(self._kept) - 1) * decay / (1 - momentum))
            self._kept.append(self._kept[-1] + math.log1p(-pull))
        return self._kept[step]
