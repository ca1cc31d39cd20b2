"""`Recipe`: the settings of a training, and the checks of single values."""

from __future__ import annotations

import warnings
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Literal, TypeVar

from torch.optim import Optimizer
from torch.optim.lr_scheduler import LRScheduler

from ...protocol.errors import LocalError
from ...protocol.order import OptimizerName as OptimizerName
from ...protocol.units import Precision
from .values import number as number
from .values import whole as whole

Word = TypeVar("Word", bound=str)
Scheduler = LRScheduler | Callable[[Optimizer, int], LRScheduler] | Callable[[Optimizer], LRScheduler]


@dataclass(frozen=True, slots=True, kw_only=True)
class Recipe:
    """The hyperparameters of a training job. They have the same meaning as in PyTorch."""

    epochs: int = 1
    max_steps: int | None = None  # optimizer steps in all, over as many epochs as they need
    optimizer: OptimizerName | Optimizer = "adamw"
    """A name, or a new AdamW, Adam or SGD of `torch.optim`, which then brings its own settings and parameters."""
    learning_rate: float = 1e-3  # the peak
    schedule: Literal["constant", "linear", "cosine"] = "constant"
    warmup: int | float = 0  # steps in which the learning rate rises; below 1, their share of all steps
    warmup_from_zero: bool = False  # the first step has a rate of 0, as in transformers; else 1 / warmup of the peak
    scheduler: Scheduler | None = None
    """One of `torch.optim.lr_scheduler`, or a function `(optimizer, steps)` that makes one. It is never advanced."""
    scheduler_interval: Literal["step", "epoch"] | None = None  # when a loop would call `scheduler.step()`
    weight_decay: float = 0.0
    betas: tuple[float, float] = (0.9, 0.999)  # of Adam and AdamW
    eps: float = 1e-8  # likewise
    momentum: float = 0.0  # of SGD
    dampening: float = 0.0  # likewise
    nesterov: bool = False  # likewise
    clip: float | None = None  # maximum gradient norm, as in `clip_grad_norm_`
    stop_on_dead_gradient: bool = True
    """End the job before a step that has a gradient for under an eighth as many weights as the first step."""
    accumulation: int = 1  # batches whose gradients make one step
    gpus: int = 1
    """GPUs of one node that share each batch. `batch_size` is that of all together, and must be a multiple of it."""
    seed: int = 0
    precision: Precision | None = None
    """Mixed precision if "bf16". None: float32, unless the step itself uses autocast or multiplies in bf16."""
    eval_steps: int | float | Literal["epoch"] | None = None
    """Steps between two evaluations, instead of one after each epoch; below 1, their share of all steps."""
    save_steps: int | float | Literal["epoch"] | None = None  # the same between two saved checkpoints
    best: bool = False  # the result is the saved checkpoint with the lowest validation loss
    explicit: frozenset[str] = field(default=frozenset(), compare=False, repr=False)
    """Names that count as given even where they have their default value."""

    def gives(self, name: str) -> bool:
        """Return whether the user set `name` explicitly."""
        return name in self.explicit or bool(getattr(self, name) != self.__dataclass_fields__[name].default)


def word(name: str, value: Any, known: tuple[Word, ...]) -> Word:
    """Return `value` if it is one of the `known` words. Raises LocalError."""
    if not isinstance(value, str) or value not in known:
        said = repr(value) if isinstance(value, str) else getattr(value, "__name__", type(value).__name__)
        raise LocalError(f"{said} is unknown", field=name, fix=f"one of {', '.join(map(repr, known))}")
    return known[known.index(value)]


def flag(name: str, value: Any) -> bool:
    """Return `value` if it is True or False. Raises LocalError."""
    if type(value) is not bool:
        raise LocalError(f"{value!r:.60} is not allowed", field=name, fix="True or False")
    return value


def warn(message: str) -> None:
    """Tell the user, before money moves."""
    warnings.warn_explicit(message, UserWarning, "cyxnode", 0)
