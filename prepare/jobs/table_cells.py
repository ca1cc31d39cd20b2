"""Reads a table's cells as text, as the editor shows them and as saved predictions repeat them."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

from ...executor.data.columns import Columns
from ..datasets.problem_groups import valid_unicode
from ..readers.chat_records import read_records
from ..readers.data_file import CSV_SUFFIXES, DOCUMENT_SUFFIXES, EXCEL_SUFFIXES, RECORD_SUFFIXES, parse_file
from ..readers.record import plain_value
from ..readers.split_files import split_files
from ..readers.text_formats import format_of

ARRAY_CELL = "[…]"  # stands for an image or a list
_CONVERTED_ROWS = 256  # The editor needs only the first rows of a batch.


def table_rows(
    content: Any, expected_names: Collection[str] = (), skips_empty_rows: bool = False
) -> Iterator[dict[str, str]]:
    """Yield the cells of each example, or nothing if an opened source is not a table. Raises LocalError.

    An index without a name, as pandas saves it, is the column "".
    """
    files = split_files(content) if isinstance(content, str | Path) else None
    first_spellings = dict[str, str]()  # A folder's files may differ in the case of their names.
    for number, source in enumerate((*files.train, *files.validation) if files else (content,)):
        for row in _rows(source, expected_names, skips_empty_rows):
            first_spellings = first_spellings or {name.lower(): name for name in row}
            yield {first_spellings.get(name.lower(), name): cell for name, cell in row.items()} if number else row


def _rows(source: Any, expected_names: Collection[str], skips_empty_rows: bool) -> Iterator[dict[str, str]]:
    if isinstance(source, str | Path):
        file = parse_file(source)
        suffix = format_of(file)
        if suffix in (*CSV_SUFFIXES, *EXCEL_SUFFIXES):
            from ..readers.rows.cell_table import read_cells  # It imports pyarrow.

            with read_cells(file, expected_names) as all_rows:
                table = all_rows.without_empty_rows() if skips_empty_rows else all_rows
                for batch in table.batches(table.names):
                    for start in range(0, len(batch.lines), _CONVERTED_ROWS):
                        columns = (cells.slice(start, _CONVERTED_ROWS).to_pylist() for cells in batch.cells.values())
                        yield from (dict(zip(batch.cells, row, strict=True)) for row in zip(*columns, strict=True))
            return
        if suffix in DOCUMENT_SUFFIXES or suffix not in RECORD_SUFFIXES:
            return
    for record in read_records(source):
        cells = record.value if isinstance(record.value, Mapping) else {}
        yield {_column_name(str(name)): _cell_text(cell) for name, cell in cells.items()}


def stored_rows(columns: Columns) -> Iterator[dict[str, str]]:
    """Yield the cells of a stored dataset, which has its classes as they were written, and its numbers as values."""
    names = [name for name, values in columns.items() if values.ndim == 1]
    for values in zip(*(columns[name] for name in names), strict=True):
        yield {
            name: columns.classes[name][value]
            if name in columns.classes
            else _cell_text(value.item()).removesuffix(".0")
            for name, value in zip(names, values, strict=True)
        }


def _column_name(name: str) -> str:
    return "" if name.startswith("__index_level") else valid_unicode(name)


def _cell_text(cell: Any) -> str:
    if isinstance(cell, list | Mapping | bytes):
        return ARRAY_CELL
    return "" if plain_value(cell) is None else valid_unicode(str(cell))
