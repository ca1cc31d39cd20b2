"""Finds the header of a CSV or Excel table, and reads the columns below it as text."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import islice, pairwise
from pathlib import Path
from unicodedata import normalize

from ...executor.limits import COLUMNS_MAX, EXAMPLES_MAX
from ...protocol.errors import LocalError, LocatedError
from ..datasets.cell_values import is_missing_number
from ..datasets.class_checks import HEADER_FIX, check_names, header_key, repeats_header
from .csv_splitting import Row, split_csv
from .excel import open_sheet
from .labels import PLAIN_NUMBER
from .sources import EXCEL_SUFFIXES, format_suffix

_CELLS_MAX = 32_768  # The cells per piece. Larger pieces are slower, because they exceed the CPU cache.
_SAMPLED_CELLS = 20_000  # The cells sampled to decide whether the first line is a header.
_ESCAPED_FORMULA = re.compile(r"^'(?='*[-=+@])")  # as `export` and spreadsheets write text that looks like a formula
Piece = tuple[list[int], list[Sequence[str]]]  # the line in which each record begins, and the cells of each column


@dataclass(frozen=True, slots=True)
class CsvFile:
    """A file whose header has been read."""

    path: Path
    delimiter: str
    names: tuple[str, ...]  # empty for a column without a name
    width: int  # The number of cells in the first line, including trailing empty ones.
    header_line: int  # 0 if the file has no header
    notes: tuple[str, ...]
    locale: str = ""  # The locale of numbers and dates, if the user has named one.
    is_workbook: bool = False  # A workbook's stored numbers have a decimal point, whatever the locale.

    def pieces(self, places: Sequence[int], lines_by_note: dict[str, list[int]] | None = None) -> Iterator[Piece]:
        """Yield the columns with the indices `places`, a few records at a time, without the header.

        `lines_by_note` collects the lines whose quotes are doubtful.
        """
        lines = list[int]()
        flat = list[str]()
        width = len(self.names)
        has_words = self.header_line and not all(map(_is_number, filter(None, self.names)))
        keys = set(map(header_key, self.names)) if has_words else set()
        for count, (line, cells) in enumerate(self._records(lines_by_note)):
            if header_key(cells[0]) in keys and repeats_header(self.names, _clean(cells)):
                raise LocatedError(f"line {line}", " repeats the header", field=str(self.path), fix=HEADER_FIX)
            if count == EXAMPLES_MAX:
                raise LocalError("has too many lines", field=str(self.path), fix=f"at most {EXAMPLES_MAX} examples")
            lines.append(line)
            flat += cells if len(cells) == width else self._trim_record(line, cells)
            if len(flat) + width > _CELLS_MAX:
                yield lines, [_clean(flat[place::width]) for place in places]
                lines = []
                flat = []
        if lines:
            yield lines, [_clean(flat[place::width]) for place in places]

    def unnamed_column_error(self, place: int) -> LocalError:
        """Return the error for a column with values but no name, which suggests that the header is further down."""
        message = f"column {place + 1} has no name in line {self.header_line}, but values below it"
        return LocalError(message, field=str(self.path), fix="name it, and remove any lines above the header")

    def _records(self, lines_by_note: dict[str, list[int]] | None) -> Iterator[tuple[int, list[str]]]:
        with _open_rows(self.path) as (_, rows, _):
            for line, cells, note in rows:
                if note and lines_by_note is not None:
                    lines_by_note.setdefault(note, []).append(line)
                if line > self.header_line:
                    yield line, cells

    def _trim_record(self, line: int, cells: list[str]) -> list[str]:
        """Remove a record's trailing empty cells. Raises LocalError if its width still differs from the header's."""
        width = len(self.names)
        if len(cells) >= width and not any(cells[width:]):
            return cells[:width]
        if any(cells[width : self.width]):
            raise self.unnamed_column_error(next(place for place in range(width, self.width) if cells[place]))
        message = f"line {line} has {len(cells)} cells, the first line of the table has {width}"
        fix = "give each line the same number of cells, and remove any lines above the header"
        raise LocalError(message, field=str(self.path), fix=fix)


def open_csv(path: Path, expected_names: Collection[str] = ()) -> CsvFile:
    """Read a file's header. `expected_names` lists column names that the user has mentioned."""
    with _open_rows(path) as (delimiter, rows, notes):
        return _read_header(path, delimiter, rows, list(notes), expected_names)


def _read_header(
    path: Path, delimiter: str, rows: Iterator[Row], notes: list[str], expected_names: Collection[str]
) -> CsvFile:
    line, cells, _ = next(rows, (0, [], ""))
    if not cells:
        raise LocalError("is empty", field=str(path), fix="give a table with a header")
    width = len(cells)
    column_count = max(place for place, cell in enumerate(cells) if cell) + 1
    if column_count > COLUMNS_MAX:
        raise LocalError(
            f"has {column_count} columns", field=str(path), fix=f"at most {COLUMNS_MAX}; store arrays as .npz"
        )
    names = list(_clean(cells[:column_count]))
    if any(map(_is_number, names)) and not set(expected_names) & set(names):
        sample = [
            _clean(cells[: min(width, COLUMNS_MAX)]) for _, cells, _ in islice(rows, _SAMPLED_CELLS // column_count)
        ]
        is_header, is_certain = _is_header(names, sample)
        if not is_certain and is_header:
            notes.append(f"line {line} is read as the header, although it has numbers; if it is an example, add one")
        elif not is_certain:
            notes.append(f"line {line} is read as an example, since it has numbers; if it is the header, use words")
        if not is_header:
            column_count = max(
                [column_count, *(place + 1 for cells in sample for place, cell in enumerate(cells) if cell)]
            )
            line = 0
            names = [f"column_{place + 1}" for place in range(column_count)]
    check_names(names, str(path))
    return CsvFile(
        path, delimiter, tuple(names), width, line, tuple(notes), is_workbook=format_suffix(path) in EXCEL_SUFFIXES
    )


def _is_number(cell: str) -> bool:
    return PLAIN_NUMBER.fullmatch(cell.replace(",", ".")) is not None


def _is_header(first: Sequence[str], sample: Sequence[Sequence[str]]) -> tuple[bool, bool]:
    """Return whether a first line that contains numbers is a header, and whether that conclusion is certain."""
    below = [{cells[place] for cells in sample if place < len(cells)} for place in range(len(first))]
    texts = [(cell, others) for cell, others in zip(first, below, strict=True) if not _is_number(cell)]
    texts = [(cell, others) for cell, others in texts if not is_missing_number(cell)]
    for _, others in texts:
        values = [value for value in others if not is_missing_number(value)]
        if values and all(map(_is_number, values)):
            return True, True  # a word above numbers
    if any(cell in others for cell, others in texts):
        return False, True
    numbers = [cell for cell in first if _is_number(cell)]
    is_consecutive = all(map(str.isdecimal, numbers)) and all(int(b) - int(a) == 1 for a, b in pairwise(numbers))
    if texts:  # columns may be named by years, or by wavelengths
        values_rise = all(a < b for a, b in pairwise(float(cell.replace(",", ".")) for cell in numbers))
        return (is_consecutive and len(numbers) > 1) or (values_rise and len(numbers) > 5), not sample
    # pandas calls the columns of an array 0, 1, 2
    fractions = any(not cell.lstrip("-").isdecimal() for others in below for cell in others)
    is_header = is_consecutive and numbers[0] == "0" and len(numbers) > (1 if fractions else 5)
    return is_header, not is_header


@contextmanager
def _open_rows(path: Path) -> Iterator[tuple[str, Iterator[Row], tuple[str, ...]]]:
    """Yield the delimiter, the rows and the notes of a CSV or Excel file."""
    if format_suffix(path) in EXCEL_SUFFIXES:
        with open_sheet(path) as (sheet_rows, notes):
            yield ",", ((number, cells, "") for number, cells in sheet_rows), notes  # Its numbers have a decimal point.
    else:
        with split_csv(path) as (delimiter, rows):
            yield delimiter, rows, ()


def _clean(cells: Sequence[str]) -> Sequence[str]:
    """Strip cells, undo formula escaping, and normalize Unicode to NFC so that equal texts compare equal."""
    text = "".join(cells)
    if "'" in text:
        cells = [_ESCAPED_FORMULA.sub("", cell) for cell in cells]
    if text.isascii():
        return [cell.strip() for cell in cells] if " " in text or "\t" in text else cells
    return [normalize("NFC", cell.strip()) for cell in cells]
