"""The base class of optimizers, which define both an update and the jurors' check of it.

Only their methods import torch, since a buyer reads an optimizer's settings without it.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar, Self

import numpy as np
from numpy.typing import NDArray

from ...protocol.limits.compute import LEARNING_RATE_NANO_MAX

if TYPE_CHECKING:
    from torch import Tensor
    from torch.optim import Optimizer

Matrix = NDArray[np.float64]
Ranges = Mapping[str, tuple[float, float]]
COMMON_RANGES: Ranges = {"lr": (0.0, LEARNING_RATE_NANO_MAX / 1e9), "weight_decay": (0.0, 1.0)}


@dataclass(frozen=True, slots=True)
class GroupStep(ABC):
    """The hyperparameters of one parameter group at one step. Each subclass implements an optimizer."""

    slots: ClassVar[str]
    """The state parts kept for each trainable tensor, as their letters in `protocol/tree.py`."""
    ranges: ClassVar[Ranges]
    """The optimizer's settings by their `OptimizerTable` names, each with the range in which steps are verifiable."""
    implied: ClassVar[Mapping[str, float]]
    """Default values for the settings that an order without a table has no field for."""
    torch_class_name: ClassVar[str]  # in `torch.optim`
    torch_names: ClassVar[Mapping[str, str]] = {}  # PyTorch's names for settings, where they differ
    options: ClassVar[tuple[str, ...]]  # the `Recipe` fields used, besides learning rate and weight decay

    step: int
    rate: float
    decay: float

    @classmethod
    @abstractmethod
    def at(cls, step: int, row: Mapping[str, float]) -> Self:
        """Create an instance for `step` from a row with the settings in `ranges`."""

    @classmethod
    @abstractmethod
    def row_of(cls, group: Mapping[str, Any]) -> dict[str, float]:
        """Extract the settings in `ranges` from an entry of PyTorch's `param_groups`."""

    @classmethod
    def torch_class(cls) -> type[Optimizer]:
        import torch

        optimizer_class: type[Optimizer] = getattr(torch.optim, cls.torch_class_name)
        return optimizer_class

    @classmethod
    def implements(cls, optimizer: Optimizer) -> bool:
        """Return whether this class computes the same updates as `optimizer`."""
        return type(optimizer) is cls.torch_class()

    @classmethod
    def why_invalid(cls, settings: Mapping[str, Matrix]) -> str:
        """Return why a combination of individually valid settings is rejected, or an empty string."""
        return ""

    @classmethod
    def unsteady_setting(cls, settings: Mapping[str, Matrix]) -> str:
        """Name a setting that is zero in only some steps, if PyTorch would then behave differently; else return ""."""
        return ""

    @property
    def keeps_weights_finite(self) -> bool:
        """Whether finite second moments imply finite weights, given the `implied` settings."""
        return False

    @abstractmethod
    def update(
        self, weights: list[Tensor], moments: list[Tensor], squares: list[Tensor], gradient: list[Tensor]
    ) -> None:
        """Update weights and optimizer state in place. Lists for parts that are not in `slots` are empty."""

    @abstractmethod
    def errors(self, rows: Tensor) -> tuple[Tensor, Tensor]:
        """Return the elementwise errors of the new optimizer state and weights, divided by their tolerances.

        Jurors use this to verify an update. The float64 `rows` hold the gradient, then each of the `slots` before and
        after the step.
        """
