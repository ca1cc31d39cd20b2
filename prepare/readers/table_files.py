"""Reads tables of numbers, classes and tokens from files."""

from __future__ import annotations

import marshal
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from itertools import islice
from pathlib import Path
from typing import IO, Any

import pyarrow

from ...executor.data import scratch
from ...executor.data.columns import Columns
from ...executor.limits import COLUMNS_MAX
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError, LocatedError
from .arrow import ArrowSource, chosen_columns, spooled
from .arrow_records import ipc_batches
from .column_types.evidence import ColumnEvidence
from .column_types.table_types import type_columns
from .column_types.text_table import TextBatch, TextTable
from .data_file import ARROW_SUFFIXES, JSON_SUFFIXES, DataFile
from .json_records import json_records
from .parquet import parquet_pieces
from .reading import ReadOptions
from .record import ChatRecord
from .rows.cell_table import CellTable, read_cells

_JSON_BATCH_ROWS = 256


def table_file_pieces(file: DataFile, suffix: str, reading: ReadOptions) -> Iterator[Columns]:
    """Yield a table in the format that `suffix` stands for."""
    if suffix == ".parquet":
        return parquet_pieces(file.path, reading)
    if suffix in ARROW_SUFFIXES:
        return _ipc_pieces(file.path, reading)
    return _json_pieces(file, reading) if suffix in JSON_SUFFIXES else _cell_pieces(file, reading)


def _cell_pieces(file: DataFile, reading: ReadOptions) -> Iterator[Columns]:
    """Yield the chosen columns of a CSV or Excel file. An index without a name, as pandas saves it, is left out."""
    with read_cells(file, [*(reading.keep or ()), *filter(None, [reading.target_column])]) as all_cells:
        cells = all_cells.without_empty_rows() if reading.skips_empty_rows else all_cells
        chosen_names = reading.chosen_names(cells.names, file.name)
        if chosen_names.pop("", None) is not None:
            _check_index(file, cells)
        table = _text_table(file, cells, {chosen_names.get(name, name): name for name in cells.names if name})
        types = type_columns(table, list(chosen_names.values()), reading)
        if durations := [name for name in types.classes if table.number_styles.get(name) == "duration"]:
            table = _with_duration_texts(table, durations)
            types = type_columns(table, list(chosen_names.values()), replace(reading, categorical=[*types.classes]))
        names = [name for name in chosen_names.values() if name in types]
        first_name = chosen_names.get(cells.names[0], "")
        for lines, columns in table.batches(names):
            arrays = {name: types.values(name, columns[name]) for name in names}
            yield types.piece(arrays, cells.notes, places=lines, in_lines=True, first_name=first_name)


def _text_table(file: DataFile, cells: CellTable, file_names: Mapping[str, str]) -> TextTable:
    """Describe a table for typing. `file_names` maps the name that each column gets to the one in the file."""

    def batches(names: Sequence[str]) -> Iterator[TextBatch]:
        for batch in cells.batches([file_names[name] for name in names]):
            yield batch.lines, {name: batch.cells[file_names[name]] for name in names}

    places = dict(zip(cells.names, cells.layout.places, strict=True))

    def by_name(values: Mapping[int, Any]) -> dict[str, Any]:
        return {name: values[places[column]] for name, column in file_names.items() if places[column] in values}

    return TextTable(
        file.name,
        list(file_names),
        batches,
        place_word=cells.layout.row_word,
        locale=file.options.locale,
        option_names=("locale", "rows"),
        has_semicolons=cells.layout.separator == ";",
        is_workbook=cells.sheet is not None,
        stored_decimals=by_name(cells.sheet.stored_decimals) if cells.sheet else {},
        date_orders=by_name(cells.sheet.date_orders) if cells.sheet else {},
        number_styles=by_name(cells.sheet.number_styles) if cells.sheet else {},
    )


def _with_duration_texts(table: TextTable, durations: Sequence[str]) -> TextTable:
    """Write the hours of some columns like 5:24:00, since a model knows them as classes or as times of day."""

    def text_of(cell: str) -> str:
        try:
            return str(timedelta(milliseconds=round(float(cell) * 3_600_000)))
        except (ValueError, OverflowError):
            return cell

    def batches(names: Sequence[str]) -> Iterator[TextBatch]:
        for lines, columns in table.batches(names):
            texts = {name: list(map(text_of, columns[name].to_pylist())) for name in names if name in durations}
            yield lines, {**columns, **{name: pyarrow.array(texts[name], columns[name].type) for name in texts}}

    return replace(table, batches=batches)


def _check_index(file: DataFile, cells: CellTable) -> None:
    """Raise LocalError if the column without a name turns out to hold more than the numbers of the rows."""
    evidence = ColumnEvidence()
    for batch in cells.batches([""]):
        evidence.observe(batch.cells[""], batch.lines)
        if evidence.first_text or evidence.first(lambda kind: not kind.is_whole):
            message = "its first column has no name, and is not just the number of the row"
            raise LocalError(message, field=file.name, fix="name it")


def _ipc_pieces(path: Path, reading: ReadOptions) -> Iterator[Columns]:
    """Yield the rows of an Arrow or Feather file, batch by batch."""

    def read(names: Sequence[str]) -> Iterator[Any]:
        return (batch.select(names) for batch in ipc_batches(path))

    if (first := next(ipc_batches(path), None)) is not None:
        yield from ArrowSource(str(path), first.schema, read).pieces(reading)


def _json_pieces(source: DataFile, reading: ReadOptions) -> Iterator[Columns]:
    """Yield the rows of a JSON file. They wait in a temporary file until each column has a type that fits them all."""
    with tempfile.TemporaryFile(dir=scratch.folder()) as parsed_rows:
        yield from _typed_json_pieces(source, reading, parsed_rows)


def _typed_json_pieces(source: DataFile, reading: ReadOptions, parsed_rows: IO[bytes]) -> Iterator[Columns]:
    schemas = dict[str, Any]()
    errors = dict[str, LocalError]()
    first_places = dict[str, str]()
    for records in _json_batches(source):
        for record in records:
            for note in (*record.notes, *record.source_notes):
                first_places.setdefault(note, record.place)
        marshal.dump(marshal.dumps([record.value for record in records]), parsed_rows)  # One block reads faster.
        for name in dict.fromkeys(name for record in records for name in record.value if name not in errors):
            try:
                schema = pyarrow.table({name: [record.value.get(name) for record in records]}).schema
                schemas[name] = pyarrow.unify_schemas([schemas.get(name, schema), schema], promote_options="permissive")
            except (pyarrow.ArrowException, OverflowError, UnicodeError) as error:
                first_type = type(records[0].value.get(name))
                others = (record for record in records if type(record.value.get(name)) not in (first_type, type(None)))
                message = f"column {name!r} changes its type near {next(others, records[0]).place}: {cause_of(error)}"
                errors[name] = LocalError(message, field=source.name, fix="give a column values of one type")
            if len(schemas) + len(errors) > COLUMNS_MAX:
                raise LocalError(f"has over {COLUMNS_MAX} columns", field=source.name, fix="store arrays as lists")
    chosen_names = reading.chosen_names(list(schemas | errors), source.name)
    for name in (name for name in errors if name in chosen_names):
        reading.refuse_column(chosen_names.pop(name), errors[name])
    schema = pyarrow.schema([schemas[name].field(0) for name in chosen_names])
    reading = replace(reading, keep=reading.keep and list(chosen_names.values()))
    readable_schema = pyarrow.schema(map(schema.field, chosen_columns(schema, reading, source.name)))
    notes = [f"first in {place}: {note}" for note, place in first_places.items()]
    with spooled(_arrow_batches(parsed_rows, readable_schema, source)) as read:
        for piece in ArrowSource(source.name, schema, read, options=source.options).pieces(reading):
            yield replace(piece, notes=(*piece.notes, *notes))


def _arrow_batches(parsed_rows: IO[bytes], schema: Any, source: DataFile) -> Iterator[Any]:
    end = parsed_rows.tell()
    parsed_rows.seek(0)
    while parsed_rows.tell() < end:
        try:
            yield pyarrow.RecordBatch.from_pylist(marshal.loads(marshal.load(parsed_rows)), schema)
        except pyarrow.ArrowException as error:  # A huge integer does not fit a column that has fractions further down.
            message = f"has values that do not fit their column's type: {cause_of(error)}"
            raise LocalError(message, field=source.name, fix="give a column values of one type") from None


def _json_batches(source: DataFile) -> Iterator[list[ChatRecord]]:
    records = json_records(source)
    while batch := list(islice(records, _JSON_BATCH_ROWS)):
        for record in batch:
            if isinstance(record.value, list):
                fix = 'write each row as an object, as to_json(orient="records") does'
                raise LocatedError(record.place, " is a list, which has no column names", field=source.name, fix=fix)
            if not isinstance(record.value, dict):
                raise LocatedError(record.place, " is not an object", field=source.name, fix="write one object a line")
        yield batch
