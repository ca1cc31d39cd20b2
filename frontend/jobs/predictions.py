"""Predictions as their user thinks of them: a module, and examples. `prediction_request` makes all of it that is sent.

Examples come to a module as they did in its training: pictures as numbers from 0 to 1 unless it takes bytes, and
columns of a table in the order in which it has learnt them.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from torch import Tensor, nn

from ...executor.data.columns import Columns, blob, check_finite
from ...executor.program.document import decode_document
from ...executor.steps.predictions import OUTPUTS, check_predictions
from ...protocol.errors import LocalError
from ...protocol.order import PredictOrder, mixed_precision_of
from ...protocol.units import Precision
from ...scheduler.buyer.request import JobRequest, OrderSize
from ...scheduler.buyer.terms import JobTerms
from ..capture.substitution import traceable
from ..capture.use import capture_use
from ..datasets.encoding import are_pixels, column_like, inputs_like
from ..datasets.targets import side_by_side
from .data import load_job_data, load_like, load_named, text_options, training_encoding
from .fitting import tensors_of
from .hub_weights import access_key_of, frozen_sources
from .job_file import read_job, read_trained_job
from .module import main_output, output_of, seen_by, takes
from .order import memory_of, named_blobs
from .verifiability import check_outputs

BATCH = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class PredictJob:
    """A batch prediction job for `Client.submit`: a model and its input data."""

    model: nn.Module
    data: Any  # whatever a training takes, with targets or without
    size: int | None = None  # height and width that pictures get
    batch_size: int = BATCH  # examples that are computed, judged and paid together
    precision: Precision | None = None  # as in `Recipe`


def read_predictions(
    path: Path,
    weights: Path | None,
    data: str | None,
    size: int | None,
    given: Mapping[str, Any],
    precision: Precision | None = None,
) -> JobRequest:
    """What the model of a job file gives for its examples or for other `data`, with `weights` that a training of it has
    brought. The terms that are `given` replace its own. Raises LocalError."""
    job, terms = read_job(path, precision) if weights is None else read_trained_job(path, weights, precision)
    if data is None:
        examples = model_inputs(job.model, load_job_data(job))
    else:
        train = training_encoding(job)
        choices = {"size": size or job.size, **text_options(job)}
        columns = load_named(data, **choices) if train is None else load_like(data, train, with_target=False, **choices)
        examples = model_inputs(job.model, columns, train)
    terms = terms.updated(given)
    batch_size = job.batch_size if job.gives_batch_size else BATCH
    return prediction_request(job.model, examples, batch_size, terms, job.recipe.precision)


@dataclass(frozen=True, slots=True)
class ModelInputs:
    """Examples as a module takes them: column by column for the parameters of its `forward`, or one `x`."""

    columns: Columns
    seen: Callable[[Tensor], Tensor] | None  # what is made of `x` first; None where columns have names of their own

    def use(self, module: nn.Module, batch: Mapping[str, Tensor]) -> Tensor:
        """What the module gives for some of them. Raises whatever it raises."""
        return _tensor(module(**batch) if self.seen is None else module(self.seen(batch["x"])))

    def try_out(self, module: nn.Module, batch: Mapping[str, Tensor]) -> Tensor:
        """The same; of a module that cannot take them, LocalError says why."""
        return self.use(module, batch) if self.seen is None else _tensor(output_of(module, self.seen(batch["x"])))


def model_inputs(module: nn.Module, columns: Columns, train: Columns | None = None) -> ModelInputs:
    """How a module gets these examples. `train`: what it was trained on, or `encoding_of` that."""
    if not isinstance(module, nn.Module):
        raise LocalError(f"is {type(module).__name__}", field="model", fix="give a torch.nn.Module")
    is_table = train is not None and bool(train.inputs) and not columns.as_tuple
    if not columns.as_tuple and not is_table and takes(module, columns):
        if train is None:
            return ModelInputs(columns, None)
        known = columns.keys() & train.keys()
        arrays = {name: column_like(columns, name, train.classes.get(name, ()), train[name]) for name in known}
        return ModelInputs(replace(columns, arrays={**columns, **arrays}), None)
    x = inputs_like(columns, train) if train is not None and is_table else _inputs(columns, train)
    taken = replace(columns, arrays={"x": x}, classes={}, inputs={})
    pixels = (columns if train is None else train).pixels
    with traceable(module):
        first = tensors_of(taken, slice(1))["x"]
        return ModelInputs(taken, seen_by(module, first, pixels=are_pixels(x) if pixels is None else pixels))


def _inputs(columns: Columns, train: Columns | None) -> Any:
    if "x" in columns:
        known = train is not None and "x" in train
        return column_like(columns, "x", train.classes.get("x", ()), train["x"]) if train and known else columns["x"]
    if columns.classes:
        message = f"has text in column {next(iter(columns.classes))!r}, whose class indices only the training run knows"
        raise columns.refusal(message, "use run.predict(…), or give numbers")
    check_finite(columns)
    return side_by_side(columns, list(columns))


def _tensor(output: Any) -> Tensor:
    found = main_output(output)
    if not isinstance(found, Tensor):
        raise LocalError(f"returns {type(found).__name__}, not a tensor", field="model", fix="run the model yourself")
    return found


def prediction_request(
    module: nn.Module, examples: ModelInputs, batch_size: int, terms: JobTerms, precision: Precision | None = None
) -> JobRequest:
    """What a buyer asks the market for. Captures the module, and checks the order as nodes do."""
    if type(batch_size) is not int or batch_size < 1:
        raise LocalError(f"{batch_size!r} is not allowed", field="batch_size", fix="a whole number from 1")
    columns = examples.columns
    rows = min(batch_size, columns.rows)
    captured = capture_use(module, tensors_of(columns, slice(rows)), examples.use, OUTPUTS, precision)
    frozen = frozen_sources(decode_document(captured.document), captured.tensors, captured.parameters)
    (program, fixed, data), blobs = named_blobs((captured.document, frozen.upload, blob(columns)))
    assert program is not None and data is not None
    batches = -(-columns.rows // rows)
    order = PredictOrder(
        program=program,
        fixed=fixed,
        hub=frozen.hub,
        data=data,
        batches=batches,
        secret=os.urandom(32),
        mixed_precision=mixed_precision_of(captured.precision),
    )
    checked = check_predictions(order, blobs)
    if order.precision == "bf16" and not order.hub_files:  # else the worker's trial finds out
        check_outputs(checked)
    size = OrderSize(
        work_mflop=checked.work_mflop,
        state_bytes=checked.result_bytes,
        judged_bytes=checked.judged_bytes,
        **memory_of(checked.memory_bytes, terms),
    )
    terms = replace(terms, patience=None, name="")  # a job file has them for its training
    return JobRequest(order, size, terms, blobs=blobs, metrics=(), access_key=access_key_of(order))
