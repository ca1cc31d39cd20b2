"""Adam, with PyTorch's fused kernel."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Any, ClassVar, Self

from .base import COMMON_RANGES, GroupStep, Ranges
from .rounding import SETTING_ERROR, TOLERANCE, UNDERFLOW, average_error, with_decay

if TYPE_CHECKING:
    import torch
    from torch import Tensor

_STEP_BLOCK_SIZE = 1_024


@dataclass(frozen=True, slots=True)
class Adam(GroupStep):
    """The Adam optimizer. Weight decay is added to the gradient, unless a subclass sets `decoupled`."""

    slots = "wmv"
    ranges: ClassVar[Ranges] = {
        **COMMON_RANGES,
        "beta1": (0.0, 0.999_999),
        "beta2": (0.000_001, 0.999_999),
        "eps": (1e-16, 1.0),
    }
    implied: ClassVar[Mapping[str, float]] = {"eps": 1e-8}
    torch_class_name = "Adam"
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
        """Match on `decoupled_weight_decay`, since both of PyTorch's classes can use either kind of decay."""
        import torch

        return type(optimizer) in (torch.optim.Adam, torch.optim.AdamW) and all(
            bool(group["decoupled_weight_decay"]) == cls.decoupled for group in optimizer.param_groups
        )

    @property
    def keeps_weights_finite(self) -> bool:
        """True unless weight decay can grow the weights. A step moves them by a few thousand learning rates at most."""
        return self.rate * self.decay <= 1

    def update(
        self, weights: list[Tensor], moments: list[Tensor], squares: list[Tensor], gradient: list[Tensor]
    ) -> None:
        import torch

        kernel = torch._fused_adamw_ if self.decoupled else torch._fused_adam_
        count = _step_counts(weights[0].device, self.step // _STEP_BLOCK_SIZE)[self.step % _STEP_BLOCK_SIZE]
        kernel(
            weights,
            gradient,
            moments,
            squares,
            [],
            [count] * len(weights),
            lr=self.rate,
            beta1=self.beta1,
            beta2=self.beta2,
            weight_decay=self.decay,
            eps=self.epsilon,
            amsgrad=False,
            maximize=False,
        )

    def errors(self, rows: Tensor) -> tuple[Tensor, Tensor]:
        g, w0, w1, m0, m1, v0, v1 = rows.unbind()
        g, size = with_decay(g, w0, 0.0 if self.decoupled else self.decay)
        first = average_error(m0, m1, self.beta1, g, size, 1 - self.beta1)
        second = average_error(v0, v1, self.beta2, g.square(), size.square(), 1 - self.beta2)
        correction1, error1 = _bias_correction(self.beta1, self.step + 1)
        correction2, error2 = _bias_correction(self.beta2, self.step + 1)
        denominator = ((v1 / correction2).sqrt_() + self.epsilon) * correction1
        update = self.rate * m1 / denominator
        decay = self.rate * self.decay if self.decoupled else 0.0
        tolerance = TOLERANCE * (1 + decay) * w0.abs() + (TOLERANCE + error1 + error2 / 2) * update.abs()
        tolerance += UNDERFLOW + UNDERFLOW / denominator
        return first.maximum(second), (w1 - (1 - decay) * w0 + update).abs_() / tolerance


@lru_cache(maxsize=4)
def _step_counts(device: torch.device, block: int) -> Tensor:
    """Return a block of step numbers on the device, where the kernel reads them. This saves a launch per step."""
    import torch

    return torch.arange(block * _STEP_BLOCK_SIZE + 1, (block + 1) * _STEP_BLOCK_SIZE + 1, device=device).float()


def _bias_correction(beta: float, count: int) -> tuple[float, float]:
    """Return `1 - beta^count` and its relative float32 error, from rounding beta and from CUDA's `powf` (4 ULP)."""
    power = beta**count
    return 1 - power, SETTING_ERROR * (count * beta ** (count - 1) + 4 * power) / (1 - power)
