"""Builds the request for a batch prediction job from a module and its input data.

Inputs are prepared as in training: images are scaled to the range 0 to 1 unless the module accepts bytes, and table
columns are put in their training order.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
from torch import Tensor, nn

from ...executor.data.columns import Columns, blob, check_finite
from ...executor.program.document import decode_document
from ...executor.steps.predictions import check_predictions
from ...protocol.errors import LocalError
from ...protocol.limits.compute import STEPS_MAX
from ...protocol.order import OUTPUTS, PredictOrder, mixed_precision_of
from ...protocol.units import Precision
from ...scheduler.buyer.request import JobRequest, OrderSize
from ...scheduler.buyer.terms import TERMS, JobTerms
from ..capture.substitution import traceable
from ..capture.use import capture_use
from ..datasets.encoding import are_pixels, column_like, inputs_like, match_channels
from ..datasets.input_record import INPUTS, recorded_encoding
from ..datasets.preprocessing import ColumnEncoding, Preprocessing, recorded_preprocessing
from ..datasets.table_columns import TableColumns
from ..datasets.targets import select_columns, stack_columns
from ..legacy.unrecorded_inputs import former_encoding
from ..readers.data_file import CSV_SUFFIXES, EXCEL_SUFFIXES, parse_file
from ..spec.graph_request import SUFFIXES
from .data import load_job_data, load_like, load_named, text_options, training_data, training_encoding
from .definition import Job
from .fitting import tensors_of
from .hub_weights import frozen_sources
from .job_file import read_job, read_trained_job
from .job_request import access_key_of
from .module import accepts_columns, input_conversion, main_output, output_of, read_weights, read_weights_file
from .order import memory_of, named_blobs
from .quantization import with_quantization
from .rebuilding import Rebuilder
from .row_ids import RowIds, read_ids
from .untrained import check_file_is_trained
from .verifiability import check_outputs

BATCH = 32
_TABLE_SUFFIXES = (*CSV_SUFFIXES, *EXCEL_SUFFIXES)  # Other formats can hold images.


@dataclass(frozen=True, slots=True, kw_only=True)
class PredictJob:
    """A batch prediction job for `Client.submit`: a model and its input data."""

    model: nn.Module
    data: Any  # Any source that a training job accepts. Targets are optional.
    size: int | None = None  # The height and width to which images are resized.
    batch_size: int = BATCH  # The number of examples that are computed, verified and paid for together.
    precision: Precision | None = None  # as in `Recipe`


def read_predictions(
    path: Path,
    weights: Path | None,
    data: str | None,
    size: int | None,
    overrides: Mapping[str, Any],
    precision: Precision | None = None,
    last_result: str | None = None,
    on_ids: Callable[[RowIds], None] | None = None,
) -> JobRequest:
    """Build a prediction request for a job file's model, on `data` or else on the file's own data.

    `weights` is the result of training that file. Without it, an untrained model is refused, with a hint at the file's
    `last_result`. The terms in `overrides` override the file's. `on_ids` gets a table's ids, if it has any. Raises
    LocalError.
    """
    rebuilder = None if path.suffix.lower() in SUFFIXES else Rebuilder(path)
    overrides = {name: value for name, value in overrides.items() if name in TERMS} | {"precision": precision}
    if weights is None:
        with nullcontext() if rebuilder is None else rebuilder.loaded.recording():
            job, terms = read_job(path, overrides, is_for_training=False)
    else:
        job, terms = read_trained_job(path, weights, overrides)
    preprocessing = None if weights is None else recorded_preprocessing(read_weights(weights))
    if preprocessing is None and job.auto_preprocess:
        preprocessing = training_data(job).preprocessing
    is_like_training = preprocessing is None and (data is not None or weights is not None)
    train = _trained_encoding(job, weights) if is_like_training else None
    if preprocessing is not None:
        examples = preprocessed_inputs(job.model, load_raw(data or job.data, preprocessing), preprocessing)
        input_names = [column.name for column in preprocessing.columns]
    elif data is None and not isinstance(train, TableColumns):
        columns = load_job_data(job) if train is None or job.target is None else train
        examples = model_inputs(job.model, columns)
        input_names = list(columns.inputs)
    else:
        options = {"size": size or job.size, **text_options(job)}
        if train is None:
            columns = load_named(data, skips_empty_rows=True, **options)
        else:
            keep = None if data else list(train.inputs or train)
            columns = load_like(data or job.data, train, with_target=False, keep=keep, **options)
        examples = model_inputs(job.model, columns, train)
        input_names = list(train.inputs) if train else []
    if on_ids is not None and (
        ids := read_ids(data or job.data, input_names, job.target, skips_empty_rows=preprocessing is None)
    ):
        assert len(ids.cells) == examples.columns.rows, "both readings find the same examples"
        on_ids(ids)
    batch_size = job.batch_size if job.gives_batch_size else BATCH
    request = prediction_request(job.model, examples, batch_size, terms, job.recipe.precision)
    if weights is None:
        assert isinstance(request.order, PredictOrder)
        used_names = decode_document(bytes(request.blobs[request.order.program])).names("fixed")
        check_file_is_trained(job, used_names, rebuilder, last_result)
    return request


def _trained_encoding(job: Job, weights: Path | None) -> Columns | None:
    """Return what stands for the training data: the weights' record of it, or else the data itself."""
    if weights is None:
        return training_encoding(job)
    if record := read_weights_file(weights)[1].get(INPUTS):
        return recorded_encoding(record)
    return former_encoding(job.data, lambda data, adjust: training_encoding(replace(job, data=data), adjust))


@dataclass(frozen=True, slots=True)
class ModelInputs:
    """Examples prepared for a module: either one column per parameter of `forward`, or a single `x`."""

    columns: Columns
    # The conversion applied to `x`, or None if the columns are passed by keyword.
    conversion: Callable[[Tensor], Tensor] | None
    target: ColumnEncoding | None = None  # A scaled target, whose unit the outputs get back, in float64.

    def use(self, module: nn.Module, batch: Mapping[str, Tensor]) -> Tensor:
        """Run the module on a batch. The module's exceptions propagate unchanged."""
        return self._result(module(**batch) if self.conversion is None else module(self.conversion(batch["x"])))

    def run_with_diagnosis(self, module: nn.Module, batch: Mapping[str, Tensor]) -> Tensor:
        """Run the module on a batch like `use`, but explain a failure on `x` with a LocalError."""
        return (
            self.use(module, batch)
            if self.conversion is None
            else self._result(output_of(module, self.conversion(batch["x"])))
        )

    def _result(self, output: Any) -> Tensor:
        tensor = _tensor(output)
        return tensor if self.target is None else tensor.double() * self.target.scale + self.target.mean


def load_raw(source: Any, preprocessing: Preprocessing) -> Columns:
    """Read the columns or images of a source that a model with this preprocessing takes. Raises LocalError."""
    names = [column.name for column in preprocessing.columns] or [preprocessing.array_column]
    categorical = [column.name for column in preprocessing.columns if column.categories or column.date]
    image_shape = preprocessing.image_shape
    if image_shape and isinstance(source, str | Path) and parse_file(source).suffix in _TABLE_SUFFIXES:
        fix = "give images, or a ZIP of them"
        raise LocalError("is a table, and the model was trained on images", field=str(source), fix=fix)
    formats = {column.name: column.number or None for column in preprocessing.columns if column.name not in categorical}
    size = image_shape and image_shape[1:]
    is_table = bool(preprocessing.columns)
    columns = load_named(
        source, keep=names, categorical=categorical, number_formats=formats, size=size, keeps_digits=is_table
    )
    return columns if "x" in columns and not preprocessing.columns else select_columns(columns, None, names)


def preprocessed_inputs(module: nn.Module, columns: Columns, preprocessing: Preprocessing) -> ModelInputs:
    """Prepare raw examples for a module that was trained with `auto_preprocess`."""
    if preprocessing.columns:
        x = preprocessing.inputs(columns)
    else:
        x = columns["x" if "x" in columns else preprocessing.array_column]
    if preprocessing.image_shape is not None:
        x = match_channels(x, np.zeros((1, *preprocessing.image_shape), np.uint8))
    inputs = replace(columns, arrays={"x": x}, classes={}, as_tuple=True, pixels=preprocessing.pixels)
    target = preprocessing.target
    return replace(model_inputs(module, inputs), target=None if (target.mean, target.scale) == (0, 1) else target)


def model_inputs(module: nn.Module, columns: Columns, train: Columns | None = None) -> ModelInputs:
    """Prepare examples for a module. `train` is its training data, or the result of `encoding_of` for that data."""
    if not isinstance(module, nn.Module):
        raise LocalError(f"is {type(module).__name__}", field="model", fix="give a torch.nn.Module")
    is_table = train is not None and bool(train.inputs) and not columns.as_tuple
    if not columns.as_tuple and not is_table and accepts_columns(module, columns):
        if train is None:
            return ModelInputs(columns, None)
        shared_names = columns.keys() & train.keys()
        arrays = {name: column_like(columns, name, train.classes.get(name, ()), train[name]) for name in shared_names}
        return ModelInputs(replace(columns, arrays={**columns, **arrays}), None)
    x = inputs_like(columns, train) if train is not None and is_table else _inputs(columns, train)
    inputs = replace(columns, arrays={"x": x}, classes={}, inputs={})
    pixels = (columns if train is None else train).pixels
    with traceable(module):
        first = tensors_of(inputs, slice(1))["x"]
        return ModelInputs(inputs, input_conversion(module, first, pixels=are_pixels(x) if pixels is None else pixels))


def _inputs(columns: Columns, train: Columns | None) -> Any:
    if "x" in columns:
        has_training_x = train is not None and "x" in train
        return (
            column_like(columns, "x", train.classes.get("x", ()), train["x"])
            if train and has_training_x
            else columns["x"]
        )
    if columns.classes:
        message = f"has text in column {next(iter(columns.classes))!r}, whose class indices only the training run knows"
        raise columns.refusal(message, "use run.predict(…), or give numbers")
    check_finite(columns)
    return stack_columns(columns, list(columns))


def _tensor(output: Any) -> Tensor:
    tensor = main_output(output)
    if not isinstance(tensor, Tensor):
        raise LocalError(f"returns {type(tensor).__name__}, not a tensor", field="model", fix="run the model yourself")
    return tensor


def prediction_request(
    module: nn.Module, examples: ModelInputs, batch_size: int, terms: JobTerms, precision: Precision | None = None
) -> JobRequest:
    """Capture the module, check the order as nodes do, and return the request to put on the market."""
    if type(batch_size) is not int or batch_size < 1:
        raise LocalError(f"{batch_size!r} is not allowed", field="batch_size", fix="a whole number from 1")
    columns = examples.columns
    rows = min(batch_size, columns.rows)
    batches = -(-columns.rows // rows)
    if batches > STEPS_MAX:
        message = f"{columns.rows:,} examples make {batches:,} batches, but at most {STEPS_MAX:,} are allowed"
        raise LocalError(message, field="batch_size", fix=f"use at least {-(-columns.rows // STEPS_MAX)}")
    captured = capture_use(module, tensors_of(columns, slice(rows)), examples.use, OUTPUTS, precision)
    captured = with_quantization(captured)
    frozen = frozen_sources(decode_document(captured.document), captured.tensors, captured.parameters)
    (program, fixed, data), blobs = named_blobs((captured.document, frozen.upload, blob(columns)))
    assert program is not None and data is not None
    order = PredictOrder(
        program=program,
        fixed=fixed,
        hub=frozen.hub,
        data=data,
        batches=batches,
        secret=os.urandom(32),
        mixed_precision=mixed_precision_of(captured.precision),
    )
    checked_order = check_predictions(order, blobs)
    # With weights on the Hub, the worker's trial makes this check.
    if order.precision == "bf16" and not order.hub_files:
        check_outputs(checked_order)
    size = OrderSize(
        work_mflop=checked_order.work_mflop,
        state_bytes=checked_order.result_bytes,
        judged_bytes=checked_order.judged_bytes,
        **memory_of(checked_order.memory_bytes, terms),
    )
    terms = replace(terms, patience=None, name="")  # These terms of a job file apply only to training.
    return JobRequest(order, size, terms, blobs=blobs, metrics=(), access_key=access_key_of(order))
