"""The cells of a table's examples, as Arrow strings.

The file is read once. Its cells wait in a temporary file, from which later stages read them as often as they need,
so that neither the time for parsing nor the memory grows with the number of passes or rows.
"""

from __future__ import annotations

import tempfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import IO, Any

import numpy as np
import pyarrow
from numpy.typing import NDArray

from ....executor.data import scratch
from ..csv_records import open_csv
from ..data_file import DataFile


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
    _spool: IO[bytes]
    _extents: Sequence[tuple[int, int]]  # The offset and size of each batch in the spool.

    def batches(self, names: Sequence[str]) -> Iterator[CellBatch]:
        """Yield the examples with these columns."""
        schema = _schema(len(self.names))
        places = {name: place for place, name in enumerate(self.names, 1)}
        for offset, size in self._extents:
            self._spool.seek(offset)
            batch = pyarrow.ipc.read_record_batch(pyarrow.py_buffer(self._spool.read(size)), schema)
            yield CellBatch(batch.column(0).to_numpy(), {name: batch.column(places[name]) for name in names})


@contextmanager
def read_cells(source: DataFile, expected_names: Collection[str] = ()) -> Iterator[CellTable]:
    """Read a CSV or Excel table. `expected_names` lists column names that the user has mentioned. Raises LocalError."""
    file = open_csv(source, expected_names)
    schema = _schema(len(file.names))
    extents = list[tuple[int, int]]()
    rows = 0
    with tempfile.TemporaryFile(dir=scratch.folder()) as spool:
        for lines, columns in file.pieces(range(len(file.names))):
            data = pyarrow.record_batch([lines, *columns], schema).serialize()
            extents.append((spool.tell(), data.size))
            spool.write(data)
            rows += len(lines)
        yield CellTable(source, file.names, file.layout.separator, rows, file.notes, {}, spool, extents)


def _schema(width: int) -> Any:
    return pyarrow.schema([("line", pyarrow.int64()), *((str(place), pyarrow.string()) for place in range(width))])
