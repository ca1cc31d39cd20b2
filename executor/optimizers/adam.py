"""Adam, with PyTorch's fused kernel."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, ClassVar, Self

import torch
from torch import Tensor

from .base import COMMON_RANGES, GroupStep, Ranges
from .rounding import SETTING_ERROR, TOLERANCE, UNDERFLOW, average_error, with_decay

_COUNTS = 1_024


@dataclass(frozen=True, slots=True)
class Adam(GroupStep):
    """Weight decay is added to the gradient, unless a subclass is `decoupled`."""

    slots = "wmv"
    ranges: ClassVar[Ranges] = {
        **COMMON_RANGES,
        "beta1": (0.0, 0.999_999),
        "beta2": (0.000_001, 0.999_999),
        "eps": (1e-16, 1.0),
    }
    implied: ClassVar[Mapping[str, float]] = {"eps": 1e-8}
    torch_class: ClassVar[type[torch.optim.Optimizer]] = torch.optim.Adam
    options = "betas", "eps"
    decoupled: ClassVar[bool] = False

    beta1: float
    beta2: float
    epsilon: float

    @classmethod
    def at(cls, step: int, row: Mapping[str, float]) -> Self:
        return cls(step, row["lr"], row["weight_decay"], row["beta1"], row["beta2"], row["eps"])

    @classmethod
    def row_of(cls, group: Mapping[str, Any]) -> dict[str, float]:
        values = group["lr"], group["weight_decay"], *group["betas"], group["eps"]
        return dict(zip(cls.ranges, map(float, values), strict=True))

    @classmethod
    def implements(cls, optimizer: torch.optim.Optimizer) -> bool:
        """Both of PyTorch's classes can be either."""
        return type(optimizer) in (torch.optim.Adam, torch.optim.AdamW) and all(
            bool(group["decoupled_weight_decay"]) == cls.decoupled for group in optimizer.param_groups
        )

    @property
    def keeps_weights_finite(self) -> bool:
        """A step moves them by some thousand rates at most, unless decay lets them grow."""
        return self.rate * self.decay <= 1

    def update(
        self, weights: list[Tensor], moments: list[Tensor], squares: list[Tensor], gradient: list[Tensor]
    ) -> None:
        kernel = torch._fused_adamw_ if self.decoupled else torch._fused_adam_
        count = _step_counts(weights[0].device, self.step // _COUNTS)[self.step % _COUNTS]
        kernel(
            weights, gradient, moments, squares, [], [count] * len(weights),
            lr=self.rate, beta1=self.beta1, beta2=self.beta2, weight_decay=self.decay, eps=self.epsilon,
            amsgrad=False, maximize=False,
        )  # fmt: skip

    def errors(self, rows: Tensor) -> tuple[Tensor, Tensor]:
        g, w0, w1, m0, m1, v0, v1 = rows.unbind()
        g, size = with_decay(g, w0, 0.0 if self.decoupled else self.decay)
        first = average_error(m0, m1, self.beta1, g, size, 1 - self.beta1)
        second = average_error(v0, v1, self.beta2, g.square(), size.square(), 1 - self.beta2)
        (correction1, error1), (correction2, error2) = (
            _bias_correction(beta, self.step + 1) for beta in (self.beta1, self.beta2)
        )
        denominator = ((v1 / correction2).sqrt_() + self.epsilon) * correction1
        update = self.rate * m1 / denominator
        decay = self.rate * self.decay if self.decoupled else 0.0
        allowed = TOLERANCE * (1 + decay) * w0.abs() + (TOLERANCE + error1 + error2 / 2) * update.abs()
        allowed += UNDERFLOW + UNDERFLOW / denominator
        return torch.maximum(first, second), (w1 - (1 - decay) * w0 + update).abs_() / allowed


@lru_cache(maxsize=4)
def _step_counts(device: torch.device, block: int) -> Tensor:
    """The kernel reads the number of its step from the device. A table saves a launch in each step."""
    return torch.arange(block * _COUNTS + 1, (block + 1) * _COUNTS + 1, device=device).float()


def _bias_correction(beta: float, count: int) -> tuple[float, float]:
    """`1 - beta^count`, and its relative error in float32: of the rounded beta, and of CUDA's `powf` (4 ulp)."""
    power = beta**count
    return 1 - power, SETTING_ERROR * (count * beta ** (count - 1) + 4 * power) / (1 - power)
