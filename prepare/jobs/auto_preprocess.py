"""Adapts a job's preprocessing to its model and its loss."""

from __future__ import annotations

import math

import torch
from msgspec.structs import replace
from torch import nn
from torch.nn import functional

from ...executor.data.columns import Columns
from ...executor.limits import CLASSES_MAX
from ..datasets.preprocessed import FittedTable
from ..datasets.preprocessing import ColumnEncoding, Preprocessing
from ..graphs.modules import GraphModel
from .definition import Job
from .module import on_model_device, output_shape

_REGRESSION_LOSSES = (None, "mse", "mae", functional.mse_loss, functional.l1_loss)
_LARGE_INPUT = 100
_SAMPLED_ROWS = 1_000


def for_model(table: FittedTable, job: Job) -> tuple[Preprocessing, list[str]]:
    """Return a table's preprocessing and notes. A numeric target is scaled only for regression: it may be a label."""
    preprocessing = table.preprocessing
    target = preprocessing.target
    notes = [*table.leak_notes, *table.row_notes, *table.notes]
    if target.categories:
        return preprocessing, notes
    if job.loss in _REGRESSION_LOSSES or isinstance(job.loss, nn.MSELoss | nn.L1Loss):
        batch = on_model_device(job.model, {"x": torch.tensor(preprocessing.inputs(table.parts[0].take(slice(2))))})
        if math.prod(output_shape(job.model, batch["x"])) == 1:
            spread = f"{float(f'{target.scale:.4g}'):,.15g}"
            note = f"in losses and metrics, an error of 1 means {spread}, the usual spread of {target.name!r}"
            return preprocessing, [*notes, f"{note}; predictions have its own unit"]
    return replace(preprocessing, target=ColumnEncoding(target.name)), notes


def with_numbered_classes(preprocessing: Preprocessing, train: Columns) -> Preprocessing:
    """Name classes that have no names by their indices. `train` has the targets in the form that the loss takes."""
    y = train["y"]
    if preprocessing.target.categories or y.ndim != 1 or y.dtype.kind != "i" or y.max() >= CLASSES_MAX:
        return preprocessing
    classes = tuple(map(str, range(int(y.max()) + 1)))
    return replace(preprocessing, target=ColumnEncoding(preprocessing.target.name, classes))


def unscaled_notes(job: Job, train: Columns) -> list[str]:
    """Return a note if a graph gets a table with large numbers. Other models may scale their inputs themselves."""
    if not isinstance(job.model, GraphModel) or len(train.inputs) < 2:
        return []
    sizes = abs(train["x"][:_SAMPLED_ROWS]).mean(0)
    if sizes.max() < _LARGE_INPUT:
        return []
    problem = f"column {list(train.inputs)[sizes.argmax()]!r} has numbers around {sizes.max():,.0f}"
    return [f"{problem}, from which a model may learn little; to scale them, set auto_preprocess (--auto-preprocess)"]
