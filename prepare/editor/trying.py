"""Runs a trained graph on this machine, on a row, an image or a file."""

from __future__ import annotations

import csv
from collections.abc import Mapping
from dataclasses import replace
from io import StringIO
from itertools import chain, islice
from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from ...executor.data.columns import Columns
from ...executor.data.tensors import Array
from ...protocol.errors import LocalError
from ..datasets.cell_values import unknown_notes
from ..datasets.export import escape_formula, number_text
from ..datasets.notes import summarize_names
from ..datasets.number_formats import NumberFormat
from ..datasets.preprocessing import ColumnEncoding, Preprocessing, categories_in, recorded_preprocessing
from ..graphs.modules import build_model
from ..graphs.reader import parse_graph
from ..jobs.fitting import tensors_of
from ..jobs.module import load_weights, read_weights
from ..jobs.predictions import BATCH, load_raw, preprocessed_inputs
from ..jobs.row_ids import SAMPLED_ROWS, id_column
from ..jobs.table_cells import table_rows
from ..readers.archives import is_archive
from ..readers.opening import opened
from ..readers.pictures import SUFFIXES, ImageReader
from ..readers.row_rules import find_column
from .image_archive import read_image_archive
from .reports import ModelTrial, TrialPrediction

EXAMPLES_MAX = 100_000
_PREDICTIONS_SHOWN = 20
_OUTPUTS_SHOWN = 20
_REPEATED_CELLS_MAX = 2_000_000  # Each takes about 100 bytes while it is read.
_OTHER_IMAGE_SUFFIXES = (".heic", ".heif", ".avif", ".dng", ".svg")
_CSV_HEADER = ("example", "prediction", "probability")


def try_model(definition: str, weights: Path, source: Mapping[str, str] | str) -> ModelTrial:
    """Predict for a row's cells, or for the file at a path that the caller has checked. Raises LocalError."""
    model = build_model(parse_graph(definition), 0).eval()
    load_weights(model, weights)
    preprocessing = recorded_preprocessing(read_weights(weights))
    assert preprocessing is not None
    columns, file_names = _read_source(source, preprocessing)
    if columns.rows > EXAMPLES_MAX:
        raise columns.refusal(f"has over {EXAMPLES_MAX:,} examples", "split it, or use the exported PyTorch code")
    examples = replace(preprocessed_inputs(model, columns, preprocessing), target=None)
    predictions = []
    for start in range(0, columns.rows, BATCH):
        with torch.no_grad():
            outputs = examples.run_with_diagnosis(model, tensors_of(examples.columns, slice(start, start + BATCH)))
        for row, output in enumerate(outputs, start):
            place = file_names[row] if file_names else columns.place(row)
            predictions.append(_prediction(place, output.flatten(), preprocessing.target))
    trial = ModelTrial(predictions=predictions[:_PREDICTIONS_SHOWN], count=columns.rows, csv="", notes=[])
    # The readers' notes on single columns are about training.
    trial.notes += [note for note in columns.notes if not note.startswith("column ")]
    given_cells = _given_cells(source, preprocessing, trial) if isinstance(source, str) else {}
    trial.csv = _csv_text(predictions, given_cells)
    for column in preprocessing.columns:
        if column.categories:
            trial.category_notes += unknown_notes(column.name, categories_in(columns, column.name), column.categories)
    trial.notes += trial.category_notes
    return trial


def _given_cells(source: str, preprocessing: Preprocessing, trial: ModelTrial) -> dict[str, list[str]]:
    """Return the columns that the saved predictions repeat, and give the trial its ids."""
    inputs = [column.name for column in preprocessing.columns]
    if not inputs:
        return {}
    with opened(source) as content:
        rows = table_rows(content, inputs)
        first_rows = list(islice(rows, SAMPLED_ROWS))
        id_name = id_column(first_rows, inputs, preprocessing.target.name)
        names = list(dict.fromkeys(name for row in first_rows for name in row))
        if trial.count * len(names) > _REPEATED_CELLS_MAX:
            names = [] if id_name is None else [id_name]
            limit = f"over {_REPEATED_CELLS_MAX:,} cells"
            trial.notes.append(f"the saved predictions repeat no given column but the ids, since the table has {limit}")
        cells: dict[str, list[str]] = {name: [] for name in names}
        for row in chain(first_rows, rows):
            for name in names:
                cells[name].append(row.get(name, ""))
    if any(len(column) != trial.count for column in cells.values()):
        trial.notes.append("the saved predictions lack the given columns; to keep those, give the table as one file")
        return {}
    if id_name is not None:
        trial.id_column = id_name or "Index"
        for prediction, cell in zip(trial.predictions, cells[id_name], strict=False):
            prediction.id = cell
    return cells


def _csv_text(predictions: list[TrialPrediction], given_cells: Mapping[str, list[str]]) -> str:
    """Return a line for each prediction, which ends with the cells of its row."""
    text = StringIO()
    writer = csv.writer(text)
    names = [f"given {name}" if name in _CSV_HEADER else name or "index" for name in given_cells]
    writer.writerow([*_CSV_HEADER, *map(escape_formula, names)])
    for prediction, *cells in zip(predictions, *given_cells.values(), strict=True):
        value = prediction.value if prediction.probability is None else escape_formula(prediction.value)
        writer.writerow([escape_formula(prediction.place), value, prediction.probability, *map(escape_formula, cells)])
    return text.getvalue()


def _prediction(place: str, output: Tensor, target: ColumnEncoding) -> TrialPrediction:
    classes = target.categories
    if not classes:
        numbers = [number_text(number * target.scale + target.mean) for number in output.tolist()]
        return TrialPrediction(place=place, value=summarize_names(numbers, _OUTPUTS_SHOWN))
    probability, index = output[: len(classes)].softmax(0).max(0)
    return TrialPrediction(place=place, value=classes[int(index)], probability=round(float(probability), 4))


def _read_source(source: Mapping[str, str] | str, preprocessing: Preprocessing) -> tuple[Columns, list[str]]:
    """Return the examples, and their file names if they are the images of an archive."""
    if not isinstance(source, str):
        return _read_row(source, preprocessing), []
    shape = preprocessing.image_shape
    if shape is not None and is_archive(source) and (images := read_image_archive(source, shape[1:])):
        return images
    return _read_file(source, preprocessing), []


def _read_file(path: str, preprocessing: Preprocessing) -> Columns:
    suffix = Path(path).suffix.lower()
    if suffix not in (*SUFFIXES, *_OTHER_IMAGE_SUFFIXES):
        return load_raw(path, preprocessing)
    if preprocessing.image_shape is None:
        raise LocalError("is an image, and the model was not trained on images", field=path, fix="give a table")
    if suffix not in SUFFIXES:
        message = f"is an image in the format {suffix[1:].upper()}, which cannot be read"
        raise LocalError(message, field=path, fix="save it as JPEG or PNG")
    files = [Path(path)]
    return Columns({"x": ImageReader(files, path, preprocessing.image_shape[1:]).read(files)}, path)


def _read_row(row: Mapping[str, str], preprocessing: Preprocessing) -> Columns:
    names = [column.name for column in preprocessing.columns]
    if not names:
        raise LocalError("does not apply, since the model was not trained on a table", field="row", fix="give a file")
    row = {find_column(dict.fromkeys(names), name) or name: cell for name, cell in row.items()}
    for name in sorted(row.keys() - set(names)):
        raise LocalError(f"has the unknown column {name[:60]!r}", field="row", fix=f"use {summarize_names(names, 20)}")
    classes = {
        column.name: (row.get(column.name, ""),) for column in preprocessing.columns if column.categories or column.date
    }
    arrays = {
        column.name: np.zeros(1, np.int64) if column.name in classes else _number(column, row.get(column.name, ""))
        for column in preprocessing.columns
    }
    return Columns(arrays, "row", classes)


def _number(column: ColumnEncoding, cell: str) -> Array:
    number_format = column.number or NumberFormat()
    try:
        return np.array([number_format.number(cell)])
    except ValueError:
        example = f"1234{number_format.decimal_mark or '.'}5 {number_format.unit}".strip()
        form = "a percentage with its sign, like 5%" if number_format.unit == "%" else f"a number like {example}"
        fix = f"write {form}, or leave it empty"
        raise LocalError(f"column {column.name!r} has {cell[:40]!r}", field="row", fix=fix) from None
