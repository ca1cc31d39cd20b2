"""Reads a graph's data as its training would, and reports the shapes that the graph needs. This imports no torch.

A table is read twice: its first rows as they are written, and then all columns as the reader types them. Choosing roles
and finding shapes needs no further reading.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

from ...executor.data.columns import Columns
from ...executor.limits import CLASSES_MAX
from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ..datasets.date_columns import are_dates, date_format
from ..datasets.distinct_split import split_distinct
from ..datasets.encoding import are_pixels
from ..datasets.joining import join
from ..datasets.notes import summarize_names
from ..datasets.preprocessed import array_preprocessing, fit_table, holds_dates, is_scalar_table
from ..datasets.preprocessing import gaps_in
from ..datasets.problem_groups import valid_unicode
from ..datasets.target_gaps import markers_in, with_markers_read
from ..datasets.targets import select_columns
from ..jobs.table_cells import table_rows
from ..jobs.table_roles import as_classes, only_columns, unused_notes, unused_reason
from ..readers.data_file import EXCEL_SUFFIXES, SHEET_QUERY, parse_file
from ..readers.load import ReadOptions, load, pieces
from ..readers.opening import opened
from ..readers.raw_tables import without_handled_notes
from ..readers.rows.workbook import list_sheets
from ..readers.sources import source_label
from ..readers.split_files import split_files
from ..readers.table_kinds import SAMPLED_ROWS, table_kind
from ..readers.text_formats import format_of
from ..readers.values import LEAVE_OUT, NotClassNames
from ..spec import GraphSpec
from .default_roles import default_inputs, default_target
from .reports import ColumnRole, GraphData

_ROWS_SHOWN = 5
_CLASSES_SHOWN = 20
_UNREADABLE_SHOWN = 30
_CELL_MAX_CHARS = 80
_IMAGE_SIDE = 64  # Larger images, and images of different sizes, are resized to this.
_BYTE_TOKENS = 257
_SUGGESTED_STEPS = 400
_SKIPPED_SHARE_MAX = 0.02  # If more rows lack the guessed target, the user decides about them.


def describe_data(spec: GraphSpec) -> GraphData:
    """Describe `dataset_uri`, which the caller has checked. Roles and an image size that are not given are guessed."""
    report = GraphData()
    try:
        with opened(spec.dataset_uri) as content:
            rows = _add_first_rows(report, content, spec)
            if report.columns:
                columns, errors = _read_table(content, spec, report)
                errors |= _date_errors(columns, errors, rows, spec)
                columns, spec = _with_roles(_with_truth_values(columns, rows, spec), errors, spec, report)
            else:
                columns = _read(content, spec, report, ReadOptions())
            columns = load(without_handled_notes(columns, spec.value("target")))
            # The page offers the other sheets itself.
            report.notes[:0] = [valid_unicode(note) for note in columns.notes if SHEET_QUERY not in note]
            _add_shapes(report, columns, spec)
    except LocalError as error:
        is_inner_file = Path(str(spec.dataset_uri)) in Path(error.field).parents
        place = f"{Path(error.field).name}: " if is_inner_file else ""
        report.problem = place + _text_of(error)
    return report


def _add_first_rows(report: GraphData, content: Any, spec: GraphSpec) -> list[dict[str, str]]:
    """Report a table's names and first cells, and return the rows that were looked at."""
    if isinstance(content, str | Path) and (file := parse_file(content)).suffix in EXCEL_SUFFIXES:
        sheets = list_sheets(file)
        report.sheet = sheets.chosen
        report.sheets = list(sheets.names)
    rows = list(islice(table_rows(content, _chosen_names(spec)), SAMPLED_ROWS))
    report.columns = list(dict.fromkeys(name for row in rows for name in row if name))
    report.rows = [[_shown_cell(row.get(name, "")) for name in report.columns] for row in rows[:_ROWS_SHOWN]]
    report.roles = [_role_of(name, spec) for name in report.columns]
    report.holds_texts = table_kind(rows) == "texts"
    return rows


def _shown_cell(cell: str) -> str:
    return shortened(cell, _CELL_MAX_CHARS) if len(cell) > _CELL_MAX_CHARS else cell


def _chosen_names(spec: GraphSpec) -> list[str]:
    return [*(spec.inputs or ()), *filter(None, [spec.value("target")])]


def _read_table(content: Any, spec: GraphSpec, report: GraphData) -> tuple[Columns, dict[str, LocalError]]:
    """Return the columns that can be read, and the error of each other one."""
    errors = dict[str, LocalError]()
    try:
        return _read(content, spec, report, ReadOptions(keep=report.columns, on_bad_column=errors.__setitem__)), errors
    except LocalError:
        # The files of a folder need to agree only in the columns that the model uses. The first one proposes those.
        if not spec.inputs and isinstance(content, str | Path) and (files := split_files(content)):
            spec = spec.updated(describe_data(spec.updated({"dataset_uri": str(files.train[0])})).guessed_settings)
        if not spec.inputs:
            raise
        report.roles = [_role_of(name, spec) for name in report.columns]
        return _read(content, spec, report, ReadOptions(keep=_chosen_names(spec))), errors


def _with_truth_values(columns: Columns, rows: Sequence[Mapping[str, str]], spec: GraphSpec) -> Columns:
    """Make categories of the booleans of JSON and Parquet, as they are in a CSV file, unless the user has chosen."""
    names = [name for name in columns if name not in columns.classes and not spec.inputs]
    cells = {name: {row.get(name, "") for row in rows} - {""} for name in names}
    return as_classes(columns, [name for name in names if cells[name] and cells[name] <= {"True", "False"}])


def _read(content: Any, spec: GraphSpec, report: GraphData, options: ReadOptions) -> Columns:
    """Read a source. Images that are large or differ in size are resized, unless the user has given a size."""
    options = replace(options, categorical=spec.categorical or (), target_column=spec.value("target"))
    options = replace(options, skips_empty_rows=True, keeps_digits=bool(report.columns))
    columns = join(pieces(content, replace(options, size=spec.size or _IMAGE_SIDE)), source_label(content))
    if spec.size or columns.size is None:
        return columns
    with suppress(LocalError):  # The images have different sizes.
        first_piece = next(pieces(content, options))
        if max(side for column in first_piece.values() for side in column.shape[1:]) <= _IMAGE_SIDE:
            return join(pieces(content, options), source_label(content))
    report.guessed_settings["size"] = _IMAGE_SIDE
    return columns


def _with_roles(
    columns: Columns, errors: Mapping[str, LocalError], spec: GraphSpec, report: GraphData
) -> tuple[Columns, GraphSpec]:
    """Return the columns that the model uses, and the settings with a guess for the roles that are not given."""
    if not spec.inputs:
        target = spec.value("target") or default_target(
            columns, [name for name in report.columns if not isinstance(errors.get(name), NotClassNames)]
        )
        if target is not None:
            settings = _settings_for(target, columns, errors, spec)
            report.guessed_settings |= settings if spec.target else {"target": target, **settings}
            spec = spec.updated(report.guessed_settings)
    report.roles = [_role_of(name, spec, columns) for name in report.columns]
    names = _chosen_names(spec)
    report.notes = _unused_notes(columns, errors, [name for name in report.columns if name not in names])
    if not spec.target:
        raise LocalError("no column is the target", fix="choose the column that the model should predict")
    for name in names if spec.inputs else [*names, *errors]:
        if error := errors.get(name):
            may_leave_out = name != spec.target and LEAVE_OUT not in error.fix
            fix = f"{error.fix}; or {LEAVE_OUT}" if may_leave_out else error.fix
            raise LocalError(error.message, field=error.field, fix=fix)
        if name not in columns:
            raise columns.refusal(f"has no column {name!r}", f"it has {shortened(', '.join(report.columns), 200)}")
    if not spec.inputs:
        raise LocalError("no column is an input", fix="choose the columns that the model should learn from")
    numbered_names = [name for name in spec.categorical or () if name in names and name not in columns.classes]
    return as_classes(only_columns(columns, [name for name in columns if name in names]), numbered_names), spec


def _settings_for(target: str, columns: Columns, errors: Mapping[str, LocalError], spec: GraphSpec) -> dict[str, Any]:
    """Return the default roles. Numbers with two readings are an input, so that the user has to choose a reading."""
    inputs, categorical = default_inputs(columns, target, errors, spec.categorical or ())
    inputs += [name for name, error in errors.items() if name not in (*columns, target) and "?locale=" in error.fix]
    return {name: value for name, value in (("inputs", inputs), ("categorical", categorical)) if value}


def _date_errors(
    columns: Columns, read_errors: Mapping[str, LocalError], rows: Sequence[Mapping[str, str]], spec: GraphSpec
) -> dict[str, LocalError]:
    """Return the error of each column whose dates cannot be an input."""
    errors = dict[str, LocalError]()
    for name, read_error in read_errors.items():
        if isinstance(read_error, NotClassNames) and are_dates([row.get(name, "") for row in rows]):
            fix = "write them like 2024-01-31, without the time of day"
            errors[name] = NotClassNames(f"column {name!r} has over {CLASSES_MAX:,} different dates", fix=fix)
    for name in columns:
        try:
            if holds_dates(columns, name, spec.categorical or ()):
                date_format(columns, name)
        except LocalError as error:
            errors[name] = error
    return errors


def _unused_notes(columns: Columns, errors: Mapping[str, LocalError], names: list[str]) -> list[str]:
    """Name each unused column once, with the reason. Of those that cannot be read, the first has its error quoted."""
    reasons = {
        name: (unused_reason(columns, name) if name in columns and columns[name].ndim == 1 else "") or "not chosen"
        for name in names
        if name not in errors
    }
    notes = unused_notes(reasons)
    if unreadable_names := [name for name in names if name in errors]:
        listing = summarize_names(list(map(repr, unreadable_names)), _UNREADABLE_SHOWN)
        notes.insert(0, f"not used (cannot be read): {listing}; {_text_of(errors[unreadable_names[0]])}")
    return notes


def _text_of(error: LocalError) -> str:
    return valid_unicode(f"{error.message} (fix: {error.fix})")


def _role_of(name: str, spec: GraphSpec, columns: Columns | None = None) -> ColumnRole:
    has_text = columns is not None and name in columns.classes and not holds_dates(columns, name)
    is_categorical = has_text or name in (spec.categorical or ())
    if name == spec.target:
        return "class" if is_categorical else "number"
    if name not in (spec.inputs or ()):
        return ""
    return "category" if is_categorical else "input"


def _add_shapes(report: GraphData, columns: Columns, spec: GraphSpec) -> None:
    target = spec.value("target")
    if target in columns and is_scalar_table(columns):
        examples = _first_preprocessed_example(report, columns, spec)
    else:
        examples = select_columns(columns, target, spec.value("inputs"), spec.categorical or ())
        examples = replace(examples, pixels="x" in examples and are_pixels(examples["x"]))
        report.is_images = array_preprocessing(examples).image_shape is not None
    x = examples["x"]
    y = examples["y"]
    classes = examples.classes.get("y", ())
    report.examples = columns.rows - report.rows_without_target
    report.input_shape = list(x.shape[1:])
    report.classes = [valid_unicode(name) for name in classes[:_CLASSES_SHOWN]]
    if not report.columns and format_of(parse_file(columns.source)) == ".txt":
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


def _first_preprocessed_example(report: GraphData, columns: Columns, spec: GraphSpec) -> Columns:
    """Fit the preprocessing as the training will, and report on the rows without a target."""
    target = spec.value("target")
    inputs = spec.value("inputs")
    choice = spec.value("target_markers")
    readings = markers_in([columns], target)
    report.target_markers = [marker for marker, reading in readings.items() if reading != "gap"]
    (emptied,), _ = with_markers_read([columns], target, choice, skips=True)
    report.rows_without_target = int(gaps_in(emptied, target).sum())
    are_few = 0 < report.rows_without_target <= _SKIPPED_SHARE_MAX * columns.rows and all(readings.values())
    if are_few and "target" in report.guessed_settings and "skip_invalid" not in spec.given():
        report.guessed_settings["skip_invalid"] = True
        spec = spec.updated({"skip_invalid": True})
    train, validation, split_notes = split_distinct(columns, spec.value("validation"), target, inputs)
    parts = [train] if validation is None else [train, validation]
    table = fit_table(parts, target, inputs, spec.categorical or (), spec.value("skip_invalid"), choice)
    report.notes += [*table.row_notes, *table.notes, *split_notes]
    report.preparation_notes = table.notes
    report.warnings = table.leak_notes
    return table.preprocessing.examples(table.parts[0].take(slice(1)))
