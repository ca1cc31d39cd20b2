"""Reads tables of numbers, classes and tokens from Arrow and JSON files."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any

from ...executor.data.columns import Columns
from ...executor.limits import COLUMNS_MAX
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError, LocatedError
from .arrow import ArrowSource, class_labels
from .arrow_records import ipc_batches
from .data_file import DataFile
from .json_records import json_records
from .reading import ReadOptions
from .record import ChatRecord

_JSON_BATCH_ROWS = 256


def ipc_pieces(path: Path, reading: ReadOptions) -> Iterator[Columns]:
    """Yield the rows of an Arrow or Feather file, batch by batch."""

    def read(names: Sequence[str]) -> Iterator[Any]:
        return (batch.select(names) for batch in ipc_batches(path))

    if (first := next(ipc_batches(path), None)) is not None:
        yield from ArrowSource(str(path), first.schema, read, class_labels(first.schema)).pieces(reading)


def json_pieces(source: DataFile, reading: ReadOptions) -> Iterator[Columns]:
    """Yield the rows of a JSON file. A first pass finds a type for each column that fits all of its values."""
    import pyarrow as arrow

    schemas = dict[str, Any]()
    first_places = dict[str, str]()
    for records in _json_batches(source):
        for record in records:
            for note in (*record.notes, *record.source_notes):
                first_places.setdefault(note, record.place)
        for name in dict.fromkeys(name for record in records for name in record.value):
            is_kept = reading.keep is None or name in reading.keep
            try:
                schema = arrow.table({name: [record.value.get(name) for record in records if is_kept]}).schema
                schemas[name] = arrow.unify_schemas([schemas.get(name, schema), schema], promote_options="permissive")
            except (arrow.ArrowException, OverflowError, UnicodeError) as error:
                first_type = type(records[0].value.get(name))
                others = (record for record in records if type(record.value.get(name)) not in (first_type, type(None)))
                message = f"column {name!r} changes its type near {next(others, records[0]).place}: {cause_of(error)}"
                raise LocalError(message, field=source.name, fix="give a column values of one type") from None
            if len(schemas) > COLUMNS_MAX:
                raise LocalError(f"has over {COLUMNS_MAX} columns", field=source.name, fix="store arrays as lists")

    def schema_of(names: Sequence[str]) -> Any:
        return arrow.schema([schemas[name].field(0) for name in names])

    def read(names: Sequence[str]) -> Iterator[Any]:
        for records in _json_batches(source):
            yield arrow.Table.from_pylist([record.value for record in records], schema_of(names))

    notes = [f"first in {place}: {note}" for note, place in first_places.items()]
    for piece in ArrowSource(source.name, schema_of(list(schemas)), read, options=source.options).pieces(reading):
        yield replace(piece, notes=(*piece.notes, *notes))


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
