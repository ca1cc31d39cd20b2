"""The cells of a table's examples, as Arrow strings.

The file is read once. Its cells wait in a temporary file, from which later stages read them as often as they need,
so that neither the time for parsing nor the memory grows with the number of passes or rows.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from ...datasets.notes import summarize_names
from ..data_file import DataFile
from ..record import refuse_line
from .reading import Table, read_table


@dataclass(frozen=True, slots=True)
class CellBatch:
    """Some consecutive examples."""

    lines: NDArray[np.int64]  # The line, or the row of a sheet, in which each example begins.
    cells: Mapping[str, Any]  # An Arrow array of strings for each name, without nulls and outer spaces, in NFC.


@dataclass(frozen=True, slots=True)
class CellTable:
    """A table that has been read to its end, without what stood around it."""

    source: DataFile
    names: tuple[str, ...]  # An index without a name, as pandas saves it, is "".
    separator: str  # Empty in a workbook.
    rows: int
    notes: tuple[str, ...]
    # For each column, the line and text of the first cell such as 1.061 that a workbook stores as a number.
    stored_decimals: Mapping[str, tuple[int, str]]
    date_orders: Mapping[str, str]  # For each column of dates, "dmy" or "mdy" if a workbook shows them so.
    _table: Table

    def batches(self, names: Sequence[str]) -> Iterator[CellBatch]:
        """Yield the examples with these columns."""
        places = dict(zip(self.names, self._table.layout.places, strict=True))
        for block in self._table.spool.blocks([places[name] for name in names]):
            yield CellBatch(block.lines, {name: block.columns[places[name]] for name in names})


@contextmanager
def read_cells(source: DataFile, expected_names: Collection[str] = ()) -> Iterator[CellTable]:
    """Read a CSV or Excel table. `expected_names` lists column names that the user has mentioned. Raises LocalError."""
    with read_table(source, expected_names, refuse_line, is_text=False) as table:
        if table.error:
            raise table.error
        places_by_note = defaultdict[str, list[str]](list)
        for line, note in table.quote_notes.items():
            places_by_note[note].append(f"line {line}")
        notes = (*table.notes, *(f"{summarize_names(places)}: {note}" for note, places in places_by_note.items()))
        layout, sheet = table.layout, table.sheet
        names = dict(zip(layout.places, layout.names, strict=True))
        decimals, orders = (sheet.stored_decimals, sheet.date_orders) if sheet else ({}, {})
        yield CellTable(
            source=source,
            names=layout.names,
            separator=layout.separator,
            rows=len(table.spool),
            notes=notes,
            stored_decimals={names[place]: cell for place, cell in decimals.items() if place in names},
            date_orders={names[place]: order for place, order in orders.items() if place in names},
            _table=table,
        )
