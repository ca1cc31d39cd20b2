"""Lets a job take a loss of sentence-transformers with a table of texts, as that library's Trainer does."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from os import PathLike
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader

from ...protocol.errors import LocalError
from ..readers.loaders import has_indices, with_batch_transform
from .data import validation_fraction
from .definition import Job
from .recipe import whole

_DATA_FIX = "give a Dataset, DataFrame or list of rows whose columns are the loss's texts in order, and its label"


def with_sentence_loss(job: Job) -> Job:
    """Return the job with tokenized batches and a step around its sentence-transformers loss, if it has one.

    Raises LocalError.
    """
    library = sys.modules.get("sentence_transformers")
    if library is None or not any(kind.__module__.startswith(library.__name__) for kind in type(job.loss).__mro__):
        return job
    if not isinstance(job.model, library.SentenceTransformer) or getattr(job.loss, "model", None) is not job.model:
        fix = "give a SentenceTransformer as the model, and build the loss from it"
        raise LocalError("belongs to another model", field="loss", fix=fix)
    collator = library.SentenceTransformerTrainer.data_collator_class(job.model.preprocess)
    loaders = {"data": _loader_of(job, "data", collator)}
    if validation_fraction(job.validation) is None:
        loaders["validation"] = _loader_of(job, "validation", collator)
    constants = _constants_of(_first_batch(loaders["data"]))
    loaders = {name: with_batch_transform(loader, partial(_tensors_of, constants)) for name, loader in loaders.items()}
    return replace(job, loss=partial(_step, job.loss, constants), inputs=None, **loaders)


def _loader_of(job: Job, field: str, collator: Any) -> Any:
    """Return a DataLoader over the job's training or validation table, with only the columns in `job.inputs`."""
    source = getattr(job, field)
    if isinstance(source, DataLoader):
        return source
    if hasattr(source, "iloc"):
        source = source.to_dict("records")
    elif isinstance(source, Mapping) and all(isinstance(column, list) for column in source.values()):
        if len({len(column) for column in source.values()}) > 1:
            raise LocalError("has columns of different lengths", field=field, fix=_DATA_FIX)
        source = [dict(zip(source, row, strict=True)) for row in zip(*source.values(), strict=True)]
    is_table = hasattr(source, "__len__") and not isinstance(source, str | PathLike | Mapping)
    if not is_table or not len(source) or not isinstance(source[0], Mapping):
        raise LocalError("is no table of texts", field=field, fix=_DATA_FIX)
    return DataLoader(
        source,
        batch_size=whole("batch_size", job.batch_size, 1, 2**31) if job.gives_batch_size else job.batch_size,
        shuffle=field == "data",
        generator=torch.Generator().manual_seed(job.recipe.seed),
        collate_fn=partial(_collate, collator, list(job.inputs or source[0]), field),
    )


def _collate(collator: Any, names: list[str], field: str, rows: list[Mapping[str, Any]]) -> Any:
    for name in names:
        for row in rows:
            if row.get(name) is None or not (isinstance(row[name], str) or name in collator.valid_label_columns):
                fix = "correct that row, or name the loss's columns with inputs=[...]"
                raise LocalError(f"has {row.get(name)!r:.40} in the column {name!r}", field=field, fix=fix)
    return collator([{name: row[name] for name in names} for row in rows])


def _first_batch(loader: Any) -> Mapping[str, Any]:
    batch = loader.collate_fn([loader.dataset[0]]) if has_indices(loader) else None
    if not isinstance(batch, Mapping) or not _prefixes_of(batch):
        raise LocalError("has no batches of a SentenceTransformerDataCollator", field="data", fix=_DATA_FIX)
    return batch


def _prefixes_of(batch: Mapping[str, Any]) -> list[str]:
    """Return the prefix of each text column's features, such as "anchor_"."""
    return [name.removesuffix("input_ids") for name in batch if name.endswith("_input_ids")]


def _constants_of(batch: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in batch.items() if not isinstance(value, Tensor)}


def _tensors_of(constants: Mapping[str, Any], batch: Mapping[str, Any]) -> dict[str, Tensor]:
    if _constants_of(batch) != constants:
        raise LocalError("has batches with different columns, prompts or tasks", field="data", fix=_DATA_FIX)
    return {name: value for name, value in batch.items() if name not in constants}


def _step(loss: Any, constants: Mapping[str, Any], module: nn.Module, batch: Mapping[str, Tensor]) -> Tensor:
    inputs = {**batch, **constants}
    features = [
        {name.removeprefix(prefix): value for name, value in inputs.items() if name.startswith(prefix)}
        for prefix in _prefixes_of(batch)
    ]
    result = loss(features, inputs.get("label"))
    return torch.stack(list(result.values())).sum() if isinstance(result, Mapping) else result
