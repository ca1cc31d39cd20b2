"""A training as its user thinks of it: a module, data, a loss. `prepare` makes of it all that is sent and paid for."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from torch import Tensor, nn

from ...executor.capture.autocast import following_autocast
from ...executor.capture.capture import Captured, capture
from ...executor.capture.placeholders import is_shapes_only
from ...executor.capture.step import Step as CapturedStep
from ...executor.capture.substitution import traceable
from ...executor.data.columns import HELD_OUT, Columns, check_finite, split
from ...executor.data.shelf import source_of
from ...executor.data.sources.chats import ChatTokenizer
from ...executor.data.sources.load import load
from ...executor.steps.order import check_order
from ...protocol.errors import LocalError
from ...protocol.order import TrainOrder
from ..limits import EVALUATION_BATCH
from ..profile import default_home
from .fitting import Step, fitted, tensors_of
from .loss import named_loss
from .metrics import Measure
from .order import Recipe, order_of
from .verifiability import check_training


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """What is to be trained, and how."""

    model: nn.Module
    data: Any  # whatever `cyxnode data add` takes, and arrays, tables, a Dataset or a DataLoader of PyTorch
    target: str | None = None  # of a table: the column that is to be learnt
    tokenizer: ChatTokenizer | str | None = None  # of conversations: the model's, or its folder
    loss: Measure | Step | str | None = None
    """A loss of PyTorch's, its name in LOSSES, or a function of the user's own: of (output, target), or of (module,
    batch)."""
    metrics: Sequence[str | Measure] | str | None = None
    """By their names in METRICS and WHOLE_METRICS, or functions (output, target); None for what suits the targets."""
    validation: Any = HELD_OUT  # a share of the data, or data of its own
    batch_size: int = 32
    recipe: Recipe = field(default_factory=Recipe)


@dataclass(frozen=True, slots=True)
class Prepared:
    """All that nodes get of a job, and what this machine needs to measure and use what comes back."""

    model: nn.Module
    captured: Captured
    order: TrainOrder
    blobs: Mapping[str, bytes | memoryview]
    step: Step
    train: Columns
    held_out: Columns | None
    whole_metrics: Mapping[str, Measure | None]  # see `Fitted`


def prepare(job: Job) -> Prepared:
    """Capture one step, and pack everything. Raises LocalError for whatever could not be trained as it is."""
    if not isinstance(job.model, nn.Module):
        raise LocalError(f"is {type(job.model).__name__}", field="model", fix="give a torch.nn.Module")
    columns = load_named(job.data, job.target, tokenizer=job.tokenizer)
    if isinstance(job.validation, (int, float)) and not isinstance(job.validation, bool):
        train, held_out = split(columns, job.validation)
    else:
        train, held_out = columns, None if job.validation is None else _held_out(job)
    for part in filter(None, (train, held_out)):
        check_finite(part)
    with (
        traceable(CapturedStep(job.model, named_loss(job.loss), paired=False)),
        following_autocast(job.recipe.precision),
    ):
        fit = fitted(job.model, job.loss, job.metrics, train, held_out)
    train, held_out = fit.train, fit.held_out
    if fit.whole_metrics and held_out is not None and is_shapes_only(job.model):
        message = f"{next(iter(fit.whole_metrics))} is computed on this machine, where the model cannot run"
        raise LocalError(message, field="metrics", fix="leave it out, or return it from your loss for each batch")
    if type(job.batch_size) is not int or job.batch_size < 1:
        raise LocalError(f"{job.batch_size!r} is not allowed", field="batch_size", fix="a whole number from 1")
    tried = None if held_out is None else _batch(held_out, _rows_evaluated(held_out.rows))
    first = _batch(train, min(job.batch_size, train.rows))
    captured = capture(job.model, fit.step, first, validation=tried, precision=job.recipe.precision)
    order, blobs = order_of(captured, train, held_out, job.recipe)
    if order.precision == "bf16" and not order.hub_files:  # else the worker's trial finds out
        check_training(check_order(order, blobs))
    return Prepared(job.model, captured, order, blobs, fit.step, train, held_out, fit.whole_metrics)


def rows_of(job: Job, count: int) -> dict[str, Tensor]:
    """The first examples of its data."""
    return _batch(load_named(job.data, job.target, tokenizer=job.tokenizer), count)


def _held_out(job: Job) -> Columns:
    return load_named(job.validation, job.target, tokenizer=job.tokenizer)


def load_named(source: Any, target: str | None = None, **choices: Any) -> Columns:
    """A source, or what is kept under that name; see `load`."""
    return load(source_of(default_home(), source), target=target, **choices)


def _rows_evaluated(rows: int) -> int:
    """Of a batch, so that few are left over at the end."""
    return rows // -(-rows // EVALUATION_BATCH)


def _batch(columns: Columns, rows: int) -> dict[str, Tensor]:
    return tensors_of(columns, slice(rows))
