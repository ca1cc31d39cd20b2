"""Defines `Recipe`, the hyperparameters of a training job. This module imports no torch."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Literal, TypeAlias, cast

from ...protocol.order import OptimizerName as OptimizerName
from ...protocol.units import Precision
from ..spec.checks import flag as flag
from ..spec.checks import number as number
from ..spec.checks import whole as whole
from ..spec.checks import word as word
from ..spec.setting import Default

if TYPE_CHECKING:
    from torch.optim import Optimizer
    from torch.optim.lr_scheduler import LRScheduler

Scheduler: TypeAlias = "LRScheduler | Callable[[Optimizer, int], LRScheduler] | Callable[[Optimizer], LRScheduler]"


class _OnByDefault(int, Default):
    """Equals True, but can be told from a True that the user has given."""

    def __repr__(self) -> str:
        return "True"


_ON_BY_DEFAULT = cast(bool, _OnByDefault(1))


@dataclass(frozen=True, slots=True, kw_only=True)
class Recipe:
    """The hyperparameters of a training job. They have the same meaning as in PyTorch."""

    epochs: int = 1
    max_steps: int | None = None  # The total number of optimizer steps, over as many epochs as they need.
    optimizer: OptimizerName | Optimizer = "adamw"
    """A name, or an unused `torch.optim` AdamW, Adam or SGD, whose own settings and parameters then apply."""
    learning_rate: float = 1e-3  # The peak of the schedule.
    schedule: Literal["constant", "linear", "cosine"] = "constant"
    warmup: int | float = 0  # The number of warm-up steps, or below 1, their fraction of all steps.
    warmup_from_zero: bool = False  # Start at a rate of 0, as Transformers does, instead of 1 / warmup of the peak.
    scheduler: Scheduler | None = None
    """A PyTorch scheduler, or a function `(optimizer, steps)` that creates one. Only a copy is stepped."""
    scheduler_interval: Literal["step", "epoch"] | None = None  # when a loop would call `scheduler.step()`
    weight_decay: float = 0.0
    betas: tuple[float, float] = (0.9, 0.999)  # Adam and AdamW only.
    eps: float = 1e-8  # Adam and AdamW only.
    momentum: float = 0.0  # SGD only.
    dampening: float = 0.0  # SGD only.
    nesterov: bool = False  # SGD only.
    clip: float | None = None  # maximum gradient norm, as in `clip_grad_norm_`
    stop_on_dead_gradient: bool = _ON_BY_DEFAULT
    """End the job before a step in which fewer than an eighth as many weights get a gradient as at first.

    Unless it is given, this applies only on a market with a jury, and other jobs get a warning.
    """
    accumulation: int = 1  # The number of batches whose gradients are accumulated per step.
    gpus: int = 1
    """The number of GPUs on one node that share each batch. `batch_size` must be a multiple of it."""
    seed: int = 0
    precision: Precision | None = None
    """The value "bf16" selects mixed precision.

    None means float32, unless the step itself uses autocast or multiplies in bf16.
    """
    eval_steps: int | float | Literal["epoch"] | None = None
    """The steps between evaluations, or below 1, a fraction of all steps.

    The default is once per epoch. Early stopping's `patience` counts these evaluations, not epochs.
    """
    save_steps: int | float | Literal["epoch"] | None = None
    """The steps between saved checkpoints, or below 1, a fraction of all steps."""
    best: bool = False  # the result is the saved checkpoint with the lowest validation loss
    explicit: frozenset[str] = field(default=frozenset(), compare=False, repr=False)
    """Names that count as given even where they have their default value."""

    def gives(self, name: str) -> bool:
        """Return whether the user set `name` explicitly."""
        if name == "stop_on_dead_gradient":
            value: object = self.stop_on_dead_gradient
            return isinstance(value, bool) or value != 1  # JSON writes the default as 1.
        return name in self.explicit or bool(getattr(self, name) != self.__dataclass_fields__[name].default)


def warn(message: str) -> None:
    """Emit a UserWarning that is attributed to cyxnode rather than to a source line."""
    warnings.warn_explicit(message, UserWarning, "cyxnode", 0)
