"""Reads a table's cells as text, as the editor shows them and as saved predictions repeat them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import islice
from pathlib import Path
from typing import Any

from ..datasets.problem_groups import valid_unicode
from ..readers.chat_records import read_records
from ..readers.csv_records import open_csv
from ..readers.data_file import CSV_SUFFIXES, DOCUMENT_SUFFIXES, EXCEL_SUFFIXES, RECORD_SUFFIXES, parse_file
from ..readers.record import plain_value
from ..readers.split_files import split_files
from ..readers.text_formats import format_of

ARRAY_CELL = "[…]"  # stands for an image or a list


def table_cells(content: Any, rows_max: int) -> dict[str, list[str]]:
    """Return the first cells of each column, or nothing if an opened source is not a table. Raises LocalError.

    An index without a name, as pandas saves it, is the column "".
    """
    files = split_files(content) if isinstance(content, str | Path) else None
    sources = (*files.train, *files.validation) if files else (content,)
    rows = list(islice((row for source in sources for row in _rows(source)), rows_max))
    return {name: [row.get(name, "") for row in rows] for name in dict.fromkeys(name for row in rows for name in row)}


def _rows(source: Any) -> Iterator[dict[str, str]]:
    if isinstance(source, str | Path):
        data_file = parse_file(source)
        suffix = format_of(data_file)
        if suffix in (*CSV_SUFFIXES, *EXCEL_SUFFIXES):
            file = open_csv(data_file)
            places = {name: place for place, name in enumerate(file.names) if name or not place}
            for _, columns in file.pieces(list(places.values())):
                yield from (dict(zip(places, row, strict=True)) for row in zip(*columns, strict=True))
            return
        if suffix in DOCUMENT_SUFFIXES or suffix not in RECORD_SUFFIXES:
            return
    for record in read_records(source):
        cells = record.value if isinstance(record.value, Mapping) else {}
        yield {_column_name(str(name)): _cell_text(cell) for name, cell in cells.items()}


def _column_name(name: str) -> str:
    return "" if name.startswith("__index_level") else valid_unicode(name)


def _cell_text(cell: Any) -> str:
    if isinstance(cell, list | Mapping | bytes):
        return ARRAY_CELL
    return "" if plain_value(cell) is None else valid_unicode(str(cell))
