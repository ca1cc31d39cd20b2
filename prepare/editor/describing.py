"""Reads a graph's data as its training would, and reports the shapes that the graph needs. This imports no torch."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

from ...executor.data.columns import Columns
from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ..datasets.distinct_split import split_distinct
from ..datasets.encoding import are_pixels
from ..datasets.preprocessed import array_preprocessing, fit_table, is_scalar_table
from ..datasets.preprocessing import gaps_in
from ..datasets.problem_groups import valid_unicode
from ..datasets.targets import select_columns
from ..readers.chat_records import read_records
from ..readers.csv_records import open_csv
from ..readers.load import ReadOptions, load, pieces
from ..readers.opening import opened
from ..readers.record import plain_value
from ..readers.sources import CSV_SUFFIXES, EXCEL_SUFFIXES, RECORD_SUFFIXES, format_suffix
from ..readers.split_files import split_files
from ..spec import GraphSpec
from .column_guesses import ARRAY_CELL, guess_roles
from .reports import ColumnRole, GraphData

_SAMPLED_ROWS = 5_000
_ROWS_SHOWN = 5
_CLASSES_SHOWN = 20
_CELL_MAX_CHARS = 80
_IMAGE_SIDE = 64  # Larger images, and images of different sizes, are resized to this.
_BYTE_TOKENS = 257
_SUGGESTED_STEPS = 400


def describe_data(spec: GraphSpec) -> GraphData:
    """Describe `dataset_uri`, which the caller has checked. Roles and an image size that are not given are guessed."""
    report = GraphData()
    try:
        with opened(spec.dataset_uri) as content:
            cells = _sampled_cells(content)
            if cells and not (spec.target or spec.inputs):
                report.guessed_settings = _settings_of(guess_roles(cells))
            spec = spec.updated(report.guessed_settings)
            report.columns = list(cells)
            report.roles = [_role_of(name, spec) for name in cells]
            report.rows = [list(row) for row in islice(zip(*cells.values(), strict=True), _ROWS_SHOWN)]
            if cells and not spec.target:
                raise LocalError("no column is the target", fix="choose the column that the model should predict")
            _add_shapes(report, _read(content, spec, report), spec)
    except LocalError as error:
        is_inner_file = Path(str(spec.dataset_uri)) in Path(error.field).parents
        place = f"{Path(error.field).name}: " if is_inner_file else ""
        report.problem = valid_unicode(f"{place}{error.message} (fix: {error.fix})")
    return report


def _sampled_cells(content: Any) -> dict[str, list[str]]:
    """Return the first cells of each column as text, or nothing if the source is not a table."""
    if isinstance(content, str | Path):
        files = split_files(content)
        content = files.train[0] if files else Path(content)
        suffix = format_suffix(content)
        if suffix in (*CSV_SUFFIXES, *EXCEL_SUFFIXES):
            file = open_csv(content)
            places = {name: place for place, name in enumerate(file.names) if name}
            cells: dict[str, list[str]] = {name: [] for name in places}
            for lines, columns in file.pieces(list(places.values())):
                for name, column in zip(places, columns, strict=True):
                    cells[name] += (cell[:_CELL_MAX_CHARS] for cell in column)
                if lines[-1] > _SAMPLED_ROWS:
                    break
            return cells
        if suffix == ".txt" or suffix not in RECORD_SUFFIXES:
            return {}
    rows = [
        {valid_unicode(str(name)): _cell_text(cell) for name, cell in record.value.items()}
        for record in islice(read_records(content), _SAMPLED_ROWS)
        if isinstance(record.value, Mapping)
    ]
    names = dict.fromkeys(name for row in rows for name in row if not name.startswith("__index_level"))
    return {name: [row.get(name, "") for row in rows] for name in names}


def _cell_text(cell: Any) -> str:
    if isinstance(cell, list | Mapping | bytes):
        return ARRAY_CELL
    return "" if plain_value(cell) is None else valid_unicode(shortened(str(cell), _CELL_MAX_CHARS))


def _settings_of(roles: Mapping[str, ColumnRole]) -> dict[str, Any]:
    settings = {
        "target": next((name for name, role in roles.items() if role in ("class", "number")), None),
        "inputs": [name for name, role in roles.items() if role in ("input", "category")],
        "categorical": [name for name, role in roles.items() if role in ("category", "class")],
    }
    return {name: value for name, value in settings.items() if value}


def _role_of(name: str, spec: GraphSpec, has_text: bool = False) -> ColumnRole:
    is_categorical = has_text or name in (spec.categorical or ())
    if name == spec.target:
        return "class" if is_categorical else "number"
    if spec.inputs and name not in spec.inputs:
        return ""
    return "category" if is_categorical else "input"


def _read(content: Any, spec: GraphSpec, report: GraphData) -> Columns:
    options: dict[str, Any] = {
        "keep": [*spec.inputs, spec.target] if spec.inputs else None,
        "categorical": spec.categorical or (),
        "target_column": spec.value("target"),
    }
    columns = load(content, size=spec.size or _IMAGE_SIDE, **options)
    if spec.size or columns.size is None:
        return columns
    with suppress(LocalError):  # The images have different sizes.
        first_piece = next(pieces(content, ReadOptions(**options)))
        if max(side for column in first_piece.values() for side in column.shape[1:]) <= _IMAGE_SIDE:
            return load(content, **options)
    report.guessed_settings["size"] = _IMAGE_SIDE
    return columns


def _add_shapes(report: GraphData, columns: Columns, spec: GraphSpec) -> None:
    report.roles = [_role_of(name, spec, name in columns.classes) for name in report.columns]
    target = spec.value("target")
    selection = (target, spec.value("inputs"), spec.categorical or ())
    if target in columns and is_scalar_table(columns):
        report.rows_without_target = int(gaps_in(columns, target).sum())
        train, validation, notes = split_distinct(columns, spec.value("validation"), target, spec.value("inputs"))
        parts = [train] if validation is None else [train, validation]
        table = fit_table(parts, *selection, spec.value("skip_invalid"))
        report.notes = [*table.notes, *notes]
        examples = table.preprocessing.examples(table.parts[0].take(slice(1)))
    else:
        examples = select_columns(columns, *selection)
        examples = replace(examples, pixels="x" in examples and are_pixels(examples["x"]))
        report.is_images = array_preprocessing(examples).image_shape is not None
    x = examples["x"]
    y = examples["y"]
    classes = examples.classes.get("y", ())
    report.examples = columns.rows - report.rows_without_target
    report.input_shape = list(x.shape[1:])
    report.classes = [valid_unicode(name) for name in classes[:_CLASSES_SHOWN]]
    if format_suffix(columns.source) == ".txt":
        report.input_dtype = "int64"
        report.outputs = _BYTE_TOKENS
        report.guessed_settings["auto_preprocess"] = False  # A text has no names or statistics to carry.
    elif x.dtype.kind in "iu" and not examples.pixels:
        report.input_dtype = ""  # They may be tokens or measurements.
    if y.ndim == 1:
        report.outputs = len(classes) or (int(y.max()) + 1 if y.dtype.kind in "iub" else 1)
    elif y.ndim == 2 and y.dtype.kind == "f":
        report.outputs = y.shape[1]
    epochs = round(_SUGGESTED_STEPS * spec.value("batch_size") / report.examples)
    report.training_settings = {"epochs": min(max(epochs, 5), 100), "learning_rate": 0.003}
