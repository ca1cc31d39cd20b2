"""`GroupStep`: what each optimizer defines."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, Self

import numpy as np
from numpy.typing import NDArray
from torch import Tensor
from torch.optim import Optimizer

from ...protocol.limits.compute import LEARNING_RATE_NANO_MAX

Matrix = NDArray[np.float64]
Ranges = Mapping[str, tuple[float, float]]
COMMON_RANGES: Ranges = {"lr": (0.0, LEARNING_RATE_NANO_MAX / 1e9), "weight_decay": (0.0, 1.0)}


@dataclass(frozen=True, slots=True)
class GroupStep(ABC):
    """A subclass is an optimizer. An instance has the settings of one parameter group at step number `step`."""

    slots: ClassVar[str]
    """The parts of the state that it keeps for each trained tensor, by their letters in `protocol/tree.py`."""
    ranges: ClassVar[Ranges]
    """Its settings as an `OptimizerTable` names them, each with the range in which jurors can check a step."""
    implied: ClassVar[Mapping[str, float]]
    """The settings of an order without a table, where the order has no field for them."""
    torch_class: ClassVar[type[Optimizer]]
    torch_names: ClassVar[Mapping[str, str]] = {}  # of settings that PyTorch calls otherwise
    options: ClassVar[tuple[str, ...]]  # the fields of a `Recipe` that it reads, beside the rate and the decay
    trainer_names: ClassVar[tuple[str, ...]] = ()  # values of `optim` in transformers that mean it

    step: int
    rate: float
    decay: float

    @classmethod
    @abstractmethod
    def at(cls, step: int, row: Mapping[str, float]) -> Self:
        """From the settings in `ranges`."""

    @classmethod
    @abstractmethod
    def row_of(cls, group: Mapping[str, Any]) -> dict[str, float]:
        """The settings in `ranges`, from an entry of PyTorch's `param_groups`."""

    @classmethod
    def implements(cls, optimizer: Optimizer) -> bool:
        """Whether it makes the same steps as this object."""
        return type(optimizer) is cls.torch_class

    @classmethod
    def why_invalid(cls, settings: Mapping[str, Matrix]) -> str:
        """Why nodes refuse settings that are all within their ranges, or nothing."""
        return ""

    @classmethod
    def unsteady_setting(cls, settings: Mapping[str, Matrix]) -> str:
        """A setting of one group that is 0 in some steps only, if PyTorch would then compute something else."""
        return ""

    @property
    def keeps_weights_finite(self) -> bool:
        """Whether, with the `implied` settings, the weights are finite wherever the second moments are."""
        return False

    @abstractmethod
    def update(
        self, weights: list[Tensor], moments: list[Tensor], squares: list[Tensor], gradient: list[Tensor]
    ) -> None:
        """Make the step in place: all but the gradient change. The list of a slot that it does not have is empty."""

    @abstractmethod
    def errors(self, rows: Tensor) -> tuple[Tensor, Tensor]:
        """A juror's check: how far the optimizer state and the weights after a step are from the formula, in units of
        their tolerance. The float64 `rows` are the gradient, then each of the `slots` before and after the step."""
