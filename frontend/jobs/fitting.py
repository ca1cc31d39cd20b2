"""Joins module, data and loss into a step. Loss and metrics follow from the targets unless they are given: whole
numbers are classes, others are values, and so are all that a single output is to tell."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import wraps
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn import functional

from ...executor.data.columns import IGNORED, Columns
from ...executor.data.scratch import converted
from ...executor.data.tensors import Array
from ...executor.steps.layout import aligned_copy
from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ..datasets.targets import Aim, fit_targets, rows_where
from .class_loss import class_loss_call
from .loss import as_compared, compares, is_torchs, named_loss, reshaped, tells_classes, yes_from
from .metrics import PERPLEXITY, Measure, ignoring, measures_of, of_yes_or_no
from .module import main_output, output_of, output_shape, seen_by, takes
from .parts import Parts

Step = Callable[[nn.Module, Mapping[str, Tensor]], Mapping[str, Tensor] | Tensor]
"""From a module and a batch, its columns by name, to the loss, or to {'loss': …} with metrics."""
_TRIED = 8  # examples from which it is told what a function of the user's own compares


@dataclass(frozen=True, slots=True)
class Fitted:
    """The step to capture, targets that suit it, and metrics that are no part of it."""

    step: Step
    train: Columns
    held_out: Columns | None
    whole_metrics: Mapping[str, Measure | None]
    """Those that need all held-out examples together; None for what follows from the loss."""
    notes: tuple[str, ...] = ()  # on what the step does to the inputs


def tensors_of(columns: Mapping[str, Array], rows: slice) -> dict[str, Tensor]:
    """Some examples, as a step gets them."""
    return {name: aligned_copy(array[rows], torch.device("cpu")) for name, array in columns.items()}


def fitted(
    model: nn.Module, loss: Any, metrics: Sequence[str | Measure] | str | None, train: Columns, held_out: Columns | None
) -> Fitted:
    """What is to be captured. Raises LocalError where model, loss and data do not belong together."""
    loss = named_loss(loss)
    wanted = [metrics] if isinstance(metrics, str) else metrics
    loss = as_compared(loss, model, tensors_of(train, slice(2)))
    pairs = set(train) == {"x", "y"} and (train.as_tuple or (train["x"].ndim > 1 and not takes(model, train)))
    if not pairs and (is_torchs(loss) or (loss is None and not takes(model, train))):
        raise _without_targets(train)
    if pairs and loss is not None and not is_torchs(loss):
        batch = tensors_of(train, slice(_TRIED))
        pairs = compares(loss, model, seen_by(model, batch["x"], pixels=bool(train.pixels))(batch["x"]), batch["y"])
    if pairs:
        return _compared(model, loss, wanted, train, held_out)
    if not set(wanted or ()) <= {PERPLEXITY}:
        fix = "return them with the loss: {'loss': …, 'accuracy': …}"
        raise LocalError("are for losses that compare outputs with targets", field="metrics", fix=fix)
    own = loss or model_loss
    if not train.as_tuple:
        return Fitted(own, train, held_out, dict.fromkeys(map(str, wanted or ())))

    @wraps(own)
    def step(module: nn.Module, batch: Mapping[str, Tensor]) -> Mapping[str, Tensor] | Tensor:
        return own(module, Parts(batch))

    return Fitted(step, train, held_out, dict.fromkeys(map(str, wanted or ())))


def _without_targets(columns: Columns) -> LocalError:
    if not columns.as_tuple and len(columns) > 1:
        message = shortened(f"has no target column; its columns are {', '.join(columns)}", 200)
        return columns.refusal(message, f"name it, as target={list(columns)[-1]!r}")
    message = f"has {len(columns)} parts, where inputs and targets are needed" if len(columns) > 1 else "has no targets"
    return columns.refusal(message, "give (x, y), or a loss of your own, which takes (module, batch)")


def model_loss(module: nn.Module, batch: Mapping[str, Tensor]) -> Tensor:
    """Models that know their loss are asked for it, as those of transformers."""
    found = getattr(module(**batch), "loss", None)
    if not isinstance(found, Tensor):
        fix = "give loss=function, which takes (module, batch) and returns the loss"
        raise LocalError("is not given, and the model returns none", field="loss", fix=fix)
    return found


def _compared(
    model: nn.Module, loss: Any, wanted: Sequence[str | Measure] | None, train: Columns, held_out: Columns | None
) -> Fitted:
    """A loss between outputs and targets."""
    batch = tensors_of(train, slice(_TRIED))
    seen = seen_by(model, batch["x"], pixels=bool(train.pixels))
    # one example of shape () would pass for one feature
    output = output_shape(model, seen(batch["x"][: 1 if train["x"].ndim > 1 else 2]))
    whole = _are_classes(train["y"], output)
    classed = tells_classes(loss) if is_torchs(loss) else whole
    if loss is None and not classed:
        _check_clear(train)
    as_output = is_torchs(loss) or loss is None or classed
    as_output = as_output or reshaped(loss, _output(model, seen(batch["x"])), batch["y"])
    aim: Aim = "classes" if classed else "numbers"
    ignored = _ignored_target(loss, output) if classed else IGNORED
    train, held_out = (  # type: ignore[assignment]
        one and (fit_targets(one, output, aim, ignored) if as_output else _numbers(one)) for one in (train, held_out)
    )
    chosen = loss or (functional.cross_entropy if classed else functional.mse_loss)
    limit = yes_from(loss)
    measures, whole_metrics = measures_of(wanted, limit is not None or (classed and train["y"].dtype.kind == "i"))
    if limit is not None:
        measures = {name: of_yes_or_no(one, limit) for name, one in measures.items()}
        whole_metrics = {name: one and of_yes_or_no(one, limit) for name, one in whole_metrics.items()}
    elif classed:
        whole_metrics = {name: one and ignoring(one, ignored) for name, one in whole_metrics.items()}
        if any(len(rows_where(one["y"], lambda y: y == ignored)) for one in (train, held_out) if one is not None):
            measures = {name: ignoring(one, ignored) for name, one in measures.items()}

    def step(module: nn.Module, batch: Mapping[str, Tensor]) -> Mapping[str, Tensor]:
        found = main_output(module(seen(batch["x"])))
        target = batch["y"]
        return {"loss": chosen(found, target)} | {name: one(found, target) for name, one in measures.items()}

    return Fitted(step, train, held_out, whole_metrics, seen.notes)


def _ignored_target(loss: Any, output: tuple[int, ...]) -> int:
    """The `ignore_index` of a loss, wherever in it that is given."""
    if loss is None:
        return IGNORED
    call = class_loss_call(lambda: loss(torch.zeros(2, *output), torch.zeros(2, *output[1:], dtype=torch.int64)))
    return int(getattr(loss, "ignore_index", IGNORED)) if call is None else call.ignore_index


def _output(model: nn.Module, x: Tensor) -> Tensor:
    with torch.no_grad():
        found = output_of(model, x)
    assert isinstance(found, Tensor), "output_shape has seen one"
    return found


def _are_classes(y: Array, output: tuple[int, ...]) -> bool:
    """Whether targets are class numbers, when no loss says so. A single output tells no classes apart; several for a
    single target do nothing else, and then 0.0 and 1.0 are classes, too."""
    if output in ((), (1,)):
        return False
    return y.dtype.kind in "iub" or (y.dtype.kind == "f" and y[0].size == 1 and bool((y == np.round(y)).all()))


def _check_clear(train: Columns) -> None:
    """Raises LocalError for what could be yes and no as well as numbers: it is not guessed at."""
    y = train["y"]
    if y.dtype.kind in "iub" and train.rows > 1 and set(np.unique(y).tolist()) == {0, 1}:
        message = "is not given, and targets of 0 and 1 may be binary labels or regression values"
        raise LocalError(message, field="loss", fix="torch.nn.functional.binary_cross_entropy_with_logits, or 'mse'")


def _numbers(columns: Columns) -> Columns:
    """Targets in their own shape, and as the numbers that outputs are."""
    y = columns["y"]
    return replace(columns, arrays={**columns, "y": converted(y, np.float32) if y.dtype.kind in "iub" else y})
