"""Reads a graph's data as its training would, and reports the shapes that the graph needs. This imports no torch."""

from __future__ import annotations

from collections.abc import Mapping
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
from ..datasets.targets import select_columns
from ..readers.data_file import EXCEL_SUFFIXES, SHEET_QUERY, parse_file
from ..readers.labels import UnreadableNumbers
from ..readers.load import ReadOptions, pieces
from ..readers.opening import opened
from ..readers.raw_tables import load_raw_table
from ..readers.rows.workbook import list_sheets
from ..readers.text_formats import format_of
from ..spec import GraphSpec
from .column_guesses import guess_roles, look_like_numbers, mixed_column_notes, unused_reason
from .reports import ColumnRole, GraphData
from .table_cells import table_cells

_SAMPLED_ROWS = 5_000
_ROWS_SHOWN = 5
_CLASSES_SHOWN = 20
_UNUSED_SHOWN = 30  # for each reason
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
            if isinstance(content, str | Path) and (file := parse_file(content)).suffix in EXCEL_SUFFIXES:
                sheets = list_sheets(file)
                report.sheet = sheets.chosen
                report.sheets = list(sheets.names)
            cells = {
                name: [shortened(cell, _CELL_MAX_CHARS) if len(cell) > _CELL_MAX_CHARS else cell for cell in column]
                for name, column in table_cells(content, _SAMPLED_ROWS).items()
                if name
            }
            date_problems = {
                name: problem
                for name in cells
                if name not in (spec.inputs or ())
                and are_dates(cells[name])
                and (problem := _date_problem(content, name))
            }
            report.columns = list(cells)
            report.rows = [list(row) for row in islice(zip(*cells.values(), strict=True), _ROWS_SHOWN)]
            usable_cells = {name: column for name, column in cells.items() if name not in date_problems}
            if cells and not (spec.target or spec.inputs):
                columns, number_problems = _read_with_guessed_roles(content, spec, report, usable_cells)
                spec = spec.updated(report.guessed_settings)
            else:
                columns = _read(content, spec, report)
                unused_names = [name for name in usable_cells if not _role_of(name, spec)]
                number_problems = _number_problems(
                    content, [name for name in unused_names if look_like_numbers(cells[name])]
                )
            # The page offers the other sheets itself.
            report.notes = [valid_unicode(note) for note in columns.notes if SHEET_QUERY not in note]
            report.notes += _unreadable_note(number_problems, spec)
            readable_cells = {name: column for name, column in cells.items() if name not in number_problems}
            unused_cells = {name: column for name, column in readable_cells.items() if not _role_of(name, spec)}
            report.notes += _unused_notes(unused_cells, date_problems)
            if "inputs" in report.guessed_settings:
                report.notes += mixed_column_notes(readable_cells)
            _add_shapes(report, columns, spec)
    except LocalError as error:
        is_inner_file = Path(str(spec.dataset_uri)) in Path(error.field).parents
        place = f"{Path(error.field).name}: " if is_inner_file else ""
        report.problem = valid_unicode(f"{place}{error.message} (fix: {error.fix})")
    return report


def _read_with_guessed_roles(
    content: Any, spec: GraphSpec, report: GraphData, cells: Mapping[str, list[str]]
) -> tuple[Columns, dict[str, str]]:
    """Return a table, and the problems of the columns that got another role because they cannot be read as numbers.

    Only the reader sees every row, so the roles are guessed again after its refusal. Each round settles a column.
    """
    problems: dict[str, str] = {}
    report.guessed_settings = _settings_of(guess_roles(cells))
    while True:
        try:
            return _read(content, spec.updated(report.guessed_settings), report), problems
        except UnreadableNumbers as error:
            new_problems = {name: error.problems[name] for name in cells if name in error.problems.keys() - problems}
            problems |= new_problems
            settings = _settings_of(guess_roles(cells, problems))
            if not new_problems or "inputs" not in settings:
                raise
            report.guessed_settings = settings


def _number_problems(content: Any, names: list[str]) -> dict[str, str]:
    """Return the problems of those unused columns that the reader would refuse as numbers."""
    with suppress(LocalError):  # Any other fault is reported when the column is chosen.
        try:
            if names:
                next(pieces(content, ReadOptions(keep=names)), None)
        except UnreadableNumbers as error:
            return error.problems
    return {}


def _unreadable_note(problems: Mapping[str, str], spec: GraphSpec) -> list[str]:
    """Return one note on all columns that cannot be read as numbers, which quotes a cell of the first."""
    if not problems:
        return []
    unused_names = [name for name in problems if not _role_of(name, spec)]
    category_names = [name for name in problems if _role_of(name, spec)]
    groups = [
        f"{outcome} (not readable as numbers): {summarize_names(list(map(repr, names)), _UNUSED_SHOWN)}"
        for outcome, names in (("not used", unused_names), ("used as categories", category_names))
        if names
    ]
    return [valid_unicode("; ".join([*groups, problems[(unused_names or category_names)[0]]]))]


def _date_problem(content: Any, name: str) -> str:
    """Return why a column of dates cannot be an input, or "". Any of its rows may settle the order of day and month."""
    try:
        columns = join(pieces(content, ReadOptions(keep=[name], categorical=[name])))
    except LocalError:
        fix = "write them like 2024-01-31, without the time of day"
        return f"column {name!r} has over {CLASSES_MAX:,} different dates, or dates that are not text (fix: {fix})"
    try:
        date_format(columns, name)
    except LocalError as error:
        return f"{error.message} (fix: {error.fix})"
    return ""


def _unused_notes(unused_cells: Mapping[str, list[str]], date_problems: Mapping[str, str]) -> list[str]:
    """Name each unused column once, with the reason."""
    names_by_reason: dict[str, list[str]] = {}
    for name, cells in unused_cells.items():
        if name not in date_problems:
            reason = unused_reason(name, cells) or "not chosen"
            if reason in ("constant", "empty") and len(cells) == _SAMPLED_ROWS:
                reason += f" in the first {_SAMPLED_ROWS:,} rows"
            names_by_reason.setdefault(reason, []).append(repr(name))
    notes = [
        f"not used ({reason}): {summarize_names(names, _UNUSED_SHOWN)}" for reason, names in names_by_reason.items()
    ]
    return notes + [f"not used: {date_problems[name]}" for name in unused_cells if name in date_problems]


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
    report.roles = [_role_of(name, spec) for name in report.columns]
    if report.columns and not spec.target:
        raise LocalError("no column is the target", fix="choose the column that the model should predict")
    options: dict[str, Any] = {
        "keep": [*spec.inputs, spec.target] if spec.inputs else None,
        "categorical": spec.categorical or (),
        "target_column": spec.value("target"),
    }
    columns = load_raw_table(content, size=spec.size or _IMAGE_SIDE, **options)
    if spec.size or columns.size is None:
        return columns
    with suppress(LocalError):  # The images have different sizes.
        first_piece = next(pieces(content, ReadOptions(**options)))
        if max(side for column in first_piece.values() for side in column.shape[1:]) <= _IMAGE_SIDE:
            return load_raw_table(content, **options)
    report.guessed_settings["size"] = _IMAGE_SIDE
    return columns


def _add_shapes(report: GraphData, columns: Columns, spec: GraphSpec) -> None:
    text_names = [name for name in columns.classes if not holds_dates(columns, name, ())]
    report.roles = [_role_of(name, spec, name in text_names) for name in report.columns]
    target = spec.value("target")
    selection = (target, spec.value("inputs"), spec.categorical or ())
    if target in columns and is_scalar_table(columns):
        report.rows_without_target = int(gaps_in(columns, target).sum())
        are_few = 0 < report.rows_without_target <= _SKIPPED_SHARE_MAX * columns.rows
        if are_few and "target" in report.guessed_settings and "skip_invalid" not in spec.given():
            report.guessed_settings["skip_invalid"] = True
            spec = spec.updated({"skip_invalid": True})
        train, validation, notes = split_distinct(columns, spec.value("validation"), target, spec.value("inputs"))
        parts = [train] if validation is None else [train, validation]
        table = fit_table(parts, *selection, spec.value("skip_invalid"))
        report.notes += [*table.notes, *notes]
        report.preparation_notes = [note for note in table.notes if not note.startswith("left out ")]
        report.warnings = table.leak_notes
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
    if format_of(parse_file(columns.source)) == ".txt":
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
