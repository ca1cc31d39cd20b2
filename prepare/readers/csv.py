"""Reads a CSV or Excel table as columns of numbers and classes."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from ...executor.data.columns import Columns
from ...protocol.errors import LocalError
from .column_types.evidence import ColumnEvidence
from .column_types.table_types import type_columns
from .column_types.text_table import TextBatch, TextTable
from .data_file import DataFile
from .reading import ReadOptions
from .rows.cell_table import CellTable, read_cells


def csv_pieces(file: DataFile, reading: ReadOptions) -> Iterator[Columns]:
    """Yield the chosen columns of a file, batch by batch. An index without a name, as pandas saves it, is left out."""
    with read_cells(file, [*(reading.keep or ()), *filter(None, [reading.target_column])]) as cells:
        chosen_names = reading.chosen_names(cells.names, file.name)
        if chosen_names.pop("", None) is not None:
            _check_index(cells)
        table = _text_table(cells, {chosen_names.get(name, name): name for name in cells.names if name})
        types = type_columns(table, list(chosen_names.values()), reading)
        names = [name for name in chosen_names.values() if name in types]
        for lines, columns in table.batches(names):
            arrays = {name: types.values(name, columns[name]) for name in names}
            yield types.piece(arrays, cells.notes, places=lines, in_lines=True)


def _text_table(cells: CellTable, file_names: Mapping[str, str]) -> TextTable:
    """Describe a table for typing. `file_names` maps the name that each column gets to the one in the file."""

    def batches(names: Sequence[str]) -> Iterator[TextBatch]:
        for batch in cells.batches([file_names[name] for name in names]):
            yield batch.lines, {name: batch.cells[file_names[name]] for name in names}

    def renamed(values: Mapping[str, Any]) -> dict[str, Any]:
        return {name: values[file_name] for name, file_name in file_names.items() if file_name in values}

    is_workbook = not cells.separator
    return TextTable(
        cells.source.name,
        list(file_names),
        batches,
        place_word="row" if is_workbook else "line",
        locale=cells.source.options.locale,
        option_names=("locale", "rows"),
        has_semicolons=cells.separator == ";",
        is_workbook=is_workbook,
        stored_decimals=renamed(cells.stored_decimals),
        date_orders=renamed(cells.date_orders),
    )


def _check_index(cells: CellTable) -> None:
    """Raise LocalError if the column without a name turns out to hold more than the numbers of the rows."""
    evidence = ColumnEvidence()
    for batch in cells.batches([""]):
        evidence.observe(batch.cells[""], batch.lines)
        if evidence.first_text or evidence.first(lambda kind: not kind.is_whole):
            message = "its first column has no name, and is not just the number of the row"
            raise LocalError(message, field=cells.source.name, fix="name it")
