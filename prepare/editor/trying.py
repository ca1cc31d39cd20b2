"""Runs a trained graph on this machine, on a row, an image or a file."""

from __future__ import annotations

import csv
import re
from collections.abc import Mapping
from io import StringIO
from pathlib import Path

import numpy as np
import torch
from torch import Tensor

from ...executor.data.columns import Columns
from ...executor.data.tensors import Array
from ...protocol.errors import LocalError
from ..datasets.cell_values import unknown_notes
from ..datasets.export import escape_formula
from ..datasets.notes import summarize_names
from ..datasets.number_formats import NumberFormat
from ..datasets.preprocessing import ColumnEncoding, Preprocessing, categories_in, recorded_preprocessing
from ..datasets.table_columns import reading_as_trained
from ..graphs.modules import build_model
from ..graphs.reader import parse_graph
from ..jobs.fitting import tensors_of
from ..jobs.module import load_weights, read_weights
from ..jobs.predictions import BATCH, load_raw, preprocessed_inputs
from ..readers.archives import is_archive
from ..readers.opening import opened
from ..readers.pictures import SUFFIXES, ImageReader
from .image_archive import read_image_archive
from .reports import ModelTrial, TrialPrediction
from .row_ids import add_row_ids
from .table_cells import table_cells

EXAMPLES_MAX = 100_000
_PREDICTIONS_SHOWN = 20
_OUTPUTS_SHOWN = 20
_REPEATED_CELLS_MAX = 2_000_000  # Each takes about 100 bytes while it is read.
_NEGATIVE_NUMBER = re.compile(r"-[\d.,]+([eE][-+]?\d+)?")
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
    examples = preprocessed_inputs(model, columns, preprocessing)
    predictions = []
    for start in range(0, columns.rows, BATCH):
        with torch.no_grad():
            outputs = examples.run_with_diagnosis(model, tensors_of(examples.columns, slice(start, start + BATCH)))
        for row, output in enumerate(outputs, start):
            place = file_names[row] if file_names else columns.place(row)
            predictions.append(_prediction(place, output.flatten(), preprocessing.target.categories))
    # The readers' notes on single columns are about training.
    notes = [note for note in columns.notes if not note.startswith("column ")]
    given_cells = {}
    first_cells = {}
    if isinstance(source, str) and preprocessing.columns:
        numbers = [column.name for column in preprocessing.columns if not (column.categories or column.date)]
        dates = [column.name for column in preprocessing.columns if column.date]
        with opened(source) as content, reading_as_trained(dict.fromkeys(numbers), dates):  # This keeps the same rows.
            if columns.rows * len(table_cells(content, 1)) > _REPEATED_CELLS_MAX:
                first_cells = table_cells(content, _PREDICTIONS_SHOWN)
                notes.append(
                    f"the saved predictions lack the given columns, which have over {_REPEATED_CELLS_MAX:,} cells"
                )
            else:
                given_cells = table_cells(content, EXAMPLES_MAX + 1)
        if any(len(cells) != columns.rows for cells in given_cells.values()):
            given_cells = {}
            notes.append("the saved predictions lack the given columns; to keep those, give the table as one file")
    category_notes = []
    for column in preprocessing.columns:
        if column.categories:
            category_notes += unknown_notes(column.name, categories_in(columns, column.name), column.categories)
    text = _csv_text(predictions, given_cells)
    trial = ModelTrial(
        predictions=predictions[:_PREDICTIONS_SHOWN],
        count=columns.rows,
        csv=text,
        notes=notes + category_notes,
        category_notes=category_notes,
    )
    add_row_ids(trial, given_cells or first_cells, preprocessing)
    return trial


def _csv_text(predictions: list[TrialPrediction], given_cells: Mapping[str, list[str]]) -> str:
    """Return a line for each prediction, which ends with the cells of its row."""
    text = StringIO()
    writer = csv.writer(text)
    names = [f"given {name}" if name in _CSV_HEADER else name or "index" for name in given_cells]
    writer.writerow([*_CSV_HEADER, *map(escape_formula, names)])
    for prediction, *cells in zip(predictions, *given_cells.values(), strict=True):
        value = prediction.value if prediction.probability is None else escape_formula(prediction.value)
        texts = [cell if _NEGATIVE_NUMBER.fullmatch(cell) else escape_formula(cell) for cell in cells]
        writer.writerow([escape_formula(prediction.place), value, prediction.probability, *texts])
    return text.getvalue()


def _prediction(place: str, output: Tensor, classes: tuple[str, ...]) -> TrialPrediction:
    if not classes:
        numbers = [f"{number:.6g}" for number in output.tolist()]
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
    if Path(path).suffix.lower() not in SUFFIXES:
        return load_raw(path, preprocessing)
    if preprocessing.image_shape is None:
        raise LocalError("is an image, and the model was not trained on images", field=path, fix="give a table")
    files = [Path(path)]
    return Columns({"x": ImageReader(files, path, preprocessing.image_shape[1:]).read(files)}, path)


def _read_row(row: Mapping[str, str], preprocessing: Preprocessing) -> Columns:
    names = [column.name for column in preprocessing.columns]
    if not names:
        raise LocalError("does not apply, since the model was not trained on a table", field="row", fix="give a file")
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
