"""Gives the value of a merged cell to each row that it spans. A workbook stores it in the first row only."""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Iterator
from operator import attrgetter
from typing import IO

from ..layout.cells import Row, cell_at

Merges = dict[int, list[tuple[int, int]]]  # For a first row: each merged cell's column index and last row.
MERGES_MAX = 500_000
_MERGE = re.compile(rb"mergeCell\s+ref=[\"']([A-Z]{1,3})(\d{1,7}):[A-Z]{1,3}(\d{1,7})[\"']")
_CHUNK_BYTES = 1 << 20
_OVERLAP_BYTES = 128


def vertical_merges(sheet_xml: IO[bytes]) -> Merges | None:
    """Return the merged cells that span several rows, or None if there are too many.

    They are listed after the rows. Searching the bytes takes a small part of the time that parsing them would.
    """
    from openpyxl.utils import column_index_from_string

    merges = dict[int, list[tuple[int, int]]]()
    count = 0
    rest = b""
    while chunk := sheet_xml.read(_CHUNK_BYTES):
        text = rest + chunk
        end = 0
        for match in _MERGE.finditer(text):
            end = match.end()
            if (last_row := int(match[3])) > (first_row := int(match[2])):
                merges.setdefault(first_row, []).append((column_index_from_string(match[1].decode()) - 1, last_row))
                count += 1
        if count > MERGES_MAX:
            return None
        rest = text[max(end, len(text) - _OVERLAP_BYTES) :]
    return merges


class MergedCells:
    """Repeats the values of merged cells, and remembers where it did."""

    def __init__(self, merges: Merges) -> None:
        self._merges = merges
        self._repeated_rows = dict[int, list[range]]()  # For each column, in ascending order.
        self.filled_places = set[int]()

    def fill(self, rows: Iterator[Row]) -> Iterator[Row]:
        """Yield the rows with the values of the merged cells that begin in one of them."""
        open_merges = dict[int, tuple[int, str]]()  # For a column: the last row, and the value.
        for number, cells, note in rows:
            if open_merges := {place: merge for place, merge in open_merges.items() if merge[0] >= number}:
                cells = cells + [""] * (max(open_merges) + 1 - len(cells))
                for place, (_, text) in open_merges.items():
                    cells[place] = text
                self.filled_places.update(open_merges)
            for place, last_row in self._merges.get(number, ()):
                if cell_at(cells, place):
                    open_merges[place] = last_row, cells[place]
                    self._repeated_rows.setdefault(place, []).append(range(number + 1, last_row + 1))
            yield number, cells, note

    def is_repeated(self, row_number: int, place: int) -> bool:
        """Return whether `fill` has given a cell the value of an earlier row."""
        spans = self._repeated_rows.get(place)
        if not spans:
            return False
        return row_number in spans[bisect_right(spans, row_number, key=attrgetter("start")) - 1]
