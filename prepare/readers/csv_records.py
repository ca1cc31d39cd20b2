"""Reads the columns of a CSV or Excel table as text, a few rows at a time."""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain
from operator import itemgetter

from ...executor.limits import EXAMPLES_MAX
from ...protocol.errors import LocalError
from .data_file import DataFile
from .layout import Layout, clean_cells
from .table_rows import misfit_errors, open_table

_CELLS_MAX = 32_768  # The cells per piece. Larger pieces are slower, because they exceed the CPU cache.
Piece = tuple[list[int], list[Sequence[str]]]  # the line in which each record begins, and the cells of each column


@dataclass(frozen=True, slots=True)
class CsvFile:
    """A file whose table has been found."""

    source: DataFile
    layout: Layout
    expected_names: tuple[str, ...]
    _complete_notes: list[tuple[str, ...]] = field(default_factory=list)  # Filled by the first pass to the end.

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the columns. An index without a name, as pandas saves it, is ""."""
        return self.layout.names

    @property
    def delimiter(self) -> str:
        """The separator of the cells. A workbook counts as having commas, since its numbers have a decimal point."""
        return self.layout.separator or ","

    @property
    def locale(self) -> str:
        """The locale of numbers and dates, if the user has named one."""
        return self.layout.options.locale

    @property
    def is_workbook(self) -> bool:
        return self.layout.is_workbook

    @property
    def notes(self) -> tuple[str, ...]:
        """What was left out or guessed. This reads the whole file, unless `pieces` has done so."""
        if not self._complete_notes:
            deque(self.pieces([]), maxlen=0)
        return self._complete_notes[0]

    def pieces(self, places: Sequence[int], lines_by_note: dict[str, list[int]] | None = None) -> Iterator[Piece]:
        """Yield the columns with the indices `places`, a few examples at a time.

        `lines_by_note` collects the lines whose quotes are doubtful.
        """
        lines = list[int]()
        flat = list[str]()
        width = self.layout.width
        piece_rows = max(1, _CELLS_MAX // width)
        count = 0

        def take_piece() -> Piece:
            end = piece_rows * width
            piece = lines[:piece_rows], [clean_cells(flat[self.layout.places[at] : end : width]) for at in places]
            del lines[:piece_rows], flat[:end]
            return piece

        with open_table(self.source, self.expected_names) as table:
            for rows in table.batches:
                for error in misfit_errors(rows, self.layout, self.source).values():
                    raise error
                if (count := count + len(rows)) > EXAMPLES_MAX:
                    fix = f"at most {EXAMPLES_MAX} examples"
                    raise LocalError("has too many lines", field=self.source.name, fix=fix)
                if lines_by_note is not None:
                    for line, _, note in filter(itemgetter(2), rows):
                        lines_by_note.setdefault(note, []).append(line)
                lines += map(itemgetter(0), rows)
                flat += chain.from_iterable(map(itemgetter(1), rows))
                while len(lines) >= piece_rows:
                    yield take_piece()
            self._complete_notes[:] = [(*table.notes, *table.findings.notes(self.layout.header_lines))]
        if lines:
            yield take_piece()

    def unnamed_column_error(self, place: int) -> LocalError:
        """Return the error for a column without a name that turns out to be no index."""
        message = f"column {self.layout.places[place] + 1} has no name, and is not just the number of the row"
        return LocalError(message, field=self.source.name, fix="name it")


def open_csv(source: DataFile, expected_names: Collection[str] = ()) -> CsvFile:
    """Find a file's table. `expected_names` lists column names that the user has mentioned."""
    with open_table(source, expected_names) as table:
        return CsvFile(source, table.layout, tuple(expected_names))
