"""Defines `Job`, the user's description of a training job."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from torch import nn
from torch.utils.data import DataLoader

from ...executor.data.columns import HELD_OUT
from ..readers.chats import ChatTokenizer
from .class_loss import Step
from .metrics import DATASET_METRICS, Measure
from .recipe import Recipe


class _DefaultSize(int):
    """Marks the default batch size, to distinguish it from the same number passed by the user."""


class _DefaultShare(float):
    """Marks the default validation fraction, which does not apply to a DataLoader."""


_BATCH_SIZE: int = _DefaultSize(32)
_VALIDATION: float = _DefaultShare(HELD_OUT)


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """A training job for `Client.submit`: a model, its data and a `Recipe` of hyperparameters.

    `data` is anything that `cyxnode data add` accepts, or arrays, a table, a `Dataset` or a `DataLoader`. For a table,
    `target` names the label column, `inputs` the feature columns (default: all others), and `categorical` the columns
    that hold class labels. `size` resizes image files. Conversations need a `tokenizer` and are truncated to
    `max_length` tokens; `trim_padding` cuts each batch after its last label.

    `loss` is a PyTorch loss, its name, or a function of (output, target) or of (module, batch). `metrics` are names or
    functions of (output, target). Both default to what suits the targets. `validation` is a fraction of the data or a
    separate validation set. Of a `DataLoader`, nothing is held out unless it is given or another setting needs it.
    `drawn_epochs` limits how many epochs are sampled from a `Dataset` or `DataLoader`; later epochs repeat them.
    """

    model: nn.Module
    data: Any
    target: str | None = None
    inputs: Sequence[str] | None = None
    categorical: Sequence[str] = ()  # These columns hold class names, even if they look like numbers.
    auto_preprocess: bool = False  # Scale numbers, one-hot encode categories and fill gaps.
    skip_invalid: bool = False  # With `auto_preprocess`, leave out rows without a target.
    target_markers: str | None = None  # With `auto_preprocess`, whether a target such as NA is a "class" or a "gap".
    size: int | tuple[int, int] | None = None  # The height and width to which image files are resized.
    max_length: int | None = None
    trim_padding: bool = False  # Only for causal language models.
    tokenizer: ChatTokenizer | str | None = None  # The model's tokenizer, or its folder.
    loss: Measure | Step | str | None = None
    """A PyTorch loss, its name in LOSSES, or a custom function of (output, target) or of (module, batch)."""
    metrics: Sequence[str | Measure] | str | None = None
    """Names from METRICS and DATASET_METRICS, or functions of (output, target). None chooses by the targets."""
    validation: Any = _VALIDATION
    batch_size: int = _BATCH_SIZE  # If this is omitted, a DataLoader keeps its own batch size.
    drawn_epochs: int | None = None
    recipe: Recipe = field(default_factory=Recipe)

    def __post_init__(self) -> None:
        if isinstance(self.validation, _DefaultShare) and isinstance(self.data, DataLoader):
            metrics = self.metrics if isinstance(self.metrics, list | tuple) else [self.metrics]
            has_dataset_metric = any(isinstance(name, str) and name in DATASET_METRICS for name in metrics)
            if not (has_dataset_metric or self.recipe.best or self.recipe.eval_steps):
                object.__setattr__(self, "validation", 0)

    @property
    def gives_batch_size(self) -> bool:
        """Whether the user chose `batch_size`."""
        return not isinstance(self.batch_size, _DefaultSize)
