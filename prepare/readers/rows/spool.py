"""Keeps a table's rows in a temporary file, column by column, so that a later pass reads only what it needs."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import IO

import numpy as np
from numpy.typing import NDArray

from ..arrow_buffers import Strings, bytes_of, offsets_of, strings_from
from ..layout.cells import Row
from .blocks import Block


class RowSpool:
    """Blocks of rows in a file. Only their positions are in memory."""

    def __init__(self, file: IO[bytes], width: int) -> None:
        self.lines = range(0)  # From the line of the first row to that of the last.
        self._file = file
        self._width = width
        self._row_counts = list[int]()
        self._positions = list[NDArray[np.int64]]()  # For each block: where its lines and its columns begin and end.
        self._removed_lines = np.zeros(0, np.int64)

    def __len__(self) -> int:
        return sum(self._row_counts) - len(self._removed_lines)

    def append(self, lines: NDArray[np.int64], columns: Sequence[Strings]) -> None:
        """Add rows, before any are read."""
        positions = [self._file.tell(), self._file.tell() + self._file.write(lines.data)]
        for cells in columns:
            self._file.write(offsets_of(cells).data)
            self._file.write(bytes_of(cells).data)
            positions.append(self._file.tell())
        self._positions.append(np.array(positions))
        self._row_counts.append(len(lines))
        self.lines = range(self.lines.start or int(lines[0]), int(lines[-1]) + 1)

    def remove(self, lines: Sequence[int]) -> None:
        """Leave these rows out of `blocks`."""
        self._removed_lines = np.array(lines, np.int64)

    def blocks(self, places: Collection[int]) -> Iterator[Block]:
        """Yield the rows. Only the columns in `places` have their cells, and the others are empty."""
        for number in range(len(self._row_counts)):
            block = self._block(number, places)
            if block := block.without(np.isin(block.lines, self._removed_lines)):
                yield block

    def rows(self, indices: Sequence[int]) -> list[Row]:
        """Return the rows with these ascending indices, among all that were added."""
        starts = np.cumsum([0, *self._row_counts])
        parts = np.split(np.array(indices, np.int64), np.searchsorted(indices, starts[1:-1]))
        blocks = ((number, part) for number, part in enumerate(parts) if len(part))
        return [
            row
            for number, part in blocks
            for row in self._block(number, range(self._width)).rows(part - starts[number])
        ]

    def _block(self, number: int, places: Collection[int]) -> Block:
        count = self._row_counts[number]
        columns = [strings_from(b"", np.zeros(count + 1, np.int32))] * self._width
        for place in places:
            data = memoryview(self._read(number, 1 + place))
            columns[place] = strings_from(data[4 * (count + 1) :], np.frombuffer(data, np.int32, count + 1))
        return Block(np.frombuffer(self._read(number, 0), np.int64), columns)

    def _read(self, number: int, part: int) -> bytes:
        start, end = self._positions[number][part : part + 2]
        self._file.seek(start)
        return self._file.read(end - start)
