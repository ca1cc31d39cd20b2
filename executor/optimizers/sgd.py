"""SGD, with or without momentum."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar, Self

from .base import COMMON_RANGES, GroupStep, Matrix, Ranges
from .rounding import TOLERANCE, UNDERFLOW, average_error, with_decay

if TYPE_CHECKING:
    from torch import Tensor


@dataclass(frozen=True, slots=True)
class SGD(GroupStep):
    """The SGD optimizer. Unlike PyTorch's, it keeps a momentum buffer even if the momentum is 0."""

    slots = "wm"
    ranges: ClassVar[Ranges] = {
        **COMMON_RANGES,
        "beta1": (0.0, 0.999_999),
        "dampening": (0.0, 0.99),  # at 1 the momentum would say nothing about the gradient
        "nesterov": (0.0, 1.0),
    }
    implied: ClassVar[Mapping[str, float]] = {"dampening": 0.0, "nesterov": 0.0}
    torch_class_name = "SGD"
    torch_names: ClassVar[Mapping[str, str]] = {"beta1": "momentum"}
    options = "momentum", "dampening", "nesterov"

    momentum: float
    dampening: float
    nesterov: bool

    @classmethod
    def at(cls, step: int, row: Mapping[str, float]) -> Self:
        dampening = row["dampening"] if step else 0.0  # PyTorch's momentum begins as the gradient
        return cls(step, row["lr"], row["weight_decay"], row["beta1"], dampening, bool(row["nesterov"]))

    @classmethod
    def row_of(cls, group: Mapping[str, Any]) -> dict[str, float]:
        # PyTorch ignores these two settings without momentum.
        momentum_options = (group[key] if group["momentum"] else 0 for key in ("dampening", "nesterov"))
        values = group["lr"], group["weight_decay"], group["momentum"], *momentum_options
        return dict(zip(cls.ranges, map(float, values), strict=True))

    @classmethod
    def why_invalid(cls, settings: Mapping[str, Matrix]) -> str:
        momentum = settings["beta1"]
        dampening = settings["dampening"]
        nesterov = settings["nesterov"]
        if ((nesterov != 0) & ((nesterov != 1) | (dampening != 0))).any():
            return "has Nesterov momentum that is neither on nor off, or is dampened"
        if ((momentum == 0) & ((nesterov != 0) | (dampening != 0))).any():
            return "has dampening or Nesterov momentum without momentum"
        return ""

    @classmethod
    def unsteady_setting(cls, settings: Mapping[str, Matrix]) -> str:
        """Report a momentum that is zero in only some steps, since PyTorch skips the buffer in those."""
        return "momentum" if settings["beta1"].any() and not settings["beta1"].all() else ""

    def update(
        self, weights: list[Tensor], moments: list[Tensor], squares: list[Tensor], gradient: list[Tensor]
    ) -> None:
        import torch

        if self.momentum and (self.dampening or self.nesterov or not weights[0].is_cpu):
            torch._fused_sgd_(
                weights,
                gradient,
                moments,
                weight_decay=self.decay,
                momentum=self.momentum,
                lr=self.rate,
                dampening=self.dampening,
                nesterov=self.nesterov,
                maximize=False,
                is_first_step=False,
            )
        else:
            # The fused kernel refuses a momentum of zero. It also rounds in another order, and a CPU must still
            # reproduce jobs of earlier releases.
            torch._foreach_mul_(moments, self.momentum)
            torch._foreach_add_(moments, gradient)
            torch._foreach_add_(moments, weights, alpha=self.decay)
            torch._foreach_add_(weights, moments, alpha=-self.rate)

    def errors(self, rows: Tensor) -> tuple[Tensor, Tensor]:
        g, w0, w1, m0, m1 = rows.unbind()
        g, magnitude = with_decay(g, w0, self.decay)
        momentum = average_error(m0, m1, self.momentum, g, magnitude, 1 - self.dampening)
        if self.nesterov:
            direction = g + self.momentum * m1
            terms = magnitude + m1.abs()
        else:
            direction = m1
            terms = m1.abs()
        tolerance = TOLERANCE * (w0.abs() + self.rate * terms) + (2 + 2 * self.rate) * UNDERFLOW
        return momentum, (w1 - w0 + self.rate * direction).abs_() / tolerance
