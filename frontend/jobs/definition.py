"""`Job`: a training as its user describes it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from torch import nn

from ...executor.data.columns import HELD_OUT
from ..readers.chats import ChatTokenizer
from .fitting import Step
from .metrics import Measure
from .recipe import Recipe


class _DefaultSize(int):
    """A default that can be told from the same number given by the user."""


_BATCH_SIZE: int = _DefaultSize(32)


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """A training job for `Client.submit`: a model, its data and a `Recipe` of hyperparameters.

    `data` is anything that `cyxnode data add` accepts, or arrays, a table, a `Dataset` or a `DataLoader`. For a table,
    `target` names the label column, `inputs` the feature columns (default: all others), and `categorical` the columns
    that hold class labels. `size` resizes image files. Conversations need a `tokenizer` and are truncated to
    `max_length` tokens; `trim_padding` cuts each batch after its last label.

    `loss` is a PyTorch loss, its name, or a function of (output, target) or of (module, batch). `metrics` are names or
    functions of (output, target). Both default to what suits the targets. `validation` is a fraction of the data or a
    separate validation set. `drawn_epochs` limits how many epochs are sampled from a `Dataset` or `DataLoader`; later
    epochs repeat them.
    """

    model: nn.Module
    data: Any  # whatever `cyxnode data add` takes, and arrays, tables, a Dataset or a DataLoader of PyTorch
    target: str | None = None  # of a table: the column that is to be learnt
    inputs: Sequence[str] | None = None  # of a table: the columns to learn from; None for all others
    categorical: Sequence[str] = ()  # of a table: columns that hold class names, even if those look like numbers
    size: int | tuple[int, int] | None = None  # of picture files: the height and width that all get
    max_length: int | None = None  # of conversations: the tokens at which longer ones are cut
    trim_padding: bool = False  # for a causal language model: cut each batch behind its last label
    tokenizer: ChatTokenizer | str | None = None  # of conversations: the model's, or its folder
    loss: Measure | Step | str | None = None
    """A loss of PyTorch's, its name in LOSSES, or a function of the user's own: of (output, target), or of (module,
    batch)."""
    metrics: Sequence[str | Measure] | str | None = None
    """By their names in METRICS and WHOLE_METRICS, or functions (output, target); None for what suits the targets."""
    validation: Any = HELD_OUT  # a share of the data, or data of its own
    batch_size: int = _BATCH_SIZE  # unless it is given, a DataLoader keeps its own
    drawn_epochs: int | None = None  # of a Dataset or DataLoader: at most so many are drawn, and later ones repeat them
    recipe: Recipe = field(default_factory=Recipe)

    @property
    def gives_batch_size(self) -> bool:
        """Whether the user chose `batch_size`."""
        return not isinstance(self.batch_size, _DefaultSize)
