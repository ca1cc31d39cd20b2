"""Splits a CSV or Excel file into records of text cells, detecting its delimiter and its header."""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice, pairwise
from pathlib import Path
from typing import TextIO
from unicodedata import normalize

from ...executor.limits import COLUMNS_MAX, CSV_RECORD_MAX_CHARS, EXAMPLES_MAX
from ...protocol.errors import LocalError, LocatedError
from ..datasets.class_checks import HEADER_FIX, header_key, repeats_header
from .excel import open_sheet
from .labels import MISSING, PLAIN_NUMBER
from .sources import EXCEL_SUFFIXES, format_suffix
from .text import open_text

_DELIMITERS = ",;\t|"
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

    def pieces(self, places: Sequence[int]) -> Iterator[Piece]:
        """Yield the columns with the indices `places`, a few records at a time, without the header."""
        lines = list[int]()
        flat = list[str]()
        width = len(self.names)
        below = (record for record in _records(self.path, self.delimiter) if record[0] > self.header_line)
        has_words = self.header_line and not all(map(_is_number, filter(None, self.names)))
        keys = set(map(header_key, self.names)) if has_words else set()
        for count, (line, cells) in enumerate(below):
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
    notes = list[str]()
    if format_suffix(path) in EXCEL_SUFFIXES:
        delimiter = ","  # Its numbers have a decimal point.
        with open_sheet(path) as (_, sheet_notes):
            notes += sheet_notes
    else:
        delimiter = _find_delimiter(path)
    records = _records(path, delimiter)
    line, cells = next(records, (0, []))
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
            _clean(cells[: min(width, COLUMNS_MAX)]) for _, cells in islice(records, _SAMPLED_CELLS // column_count)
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
    duplicate = next((name for name, count in Counter(filter(None, names)).items() if count > 1), None)
    if duplicate is not None:
        raise LocalError(f"has two columns named {duplicate!r}", field=str(path), fix="rename one of them")
    return CsvFile(path, delimiter, tuple(names), width, line, tuple(notes))


def _is_number(cell: str) -> bool:
    return PLAIN_NUMBER.fullmatch(cell.replace(",", ".")) is not None


def _is_header(first: Sequence[str], sample: Sequence[Sequence[str]]) -> tuple[bool, bool]:
    """Return whether a first line that contains numbers is a header, and whether that conclusion is certain."""
    below = [{cells[place] for cells in sample if place < len(cells)} for place in range(len(first))]
    texts = [(cell, others) for cell, others in zip(first, below, strict=True) if not _is_number(cell)]
    texts = [(cell, others) for cell, others in texts if cell.lower() not in MISSING]
    for _, others in texts:
        values = [value for value in others if value.lower() not in MISSING]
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


class _BoundedLines:
    """Feeds lines to `csv.reader` while limiting the length of a record, which the reader does not do."""

    def __init__(self, file: TextIO) -> None:
        self._file = file
        self.remaining_chars = CSV_RECORD_MAX_CHARS

    def __iter__(self) -> Iterator[str]:
        while line := self._file.readline(self.remaining_chars + 1):
            self.remaining_chars -= len(line)
            if self.remaining_chars < 0:
                raise csv.Error(f"it has more than {CSV_RECORD_MAX_CHARS} characters")
            yield line


def _records(path: Path, delimiter: str) -> Iterator[tuple[int, list[str]]]:
    """Yield the line number and the cells of each non-empty record."""
    if format_suffix(path) in EXCEL_SUFFIXES:
        with open_sheet(path) as (rows, _):
            yield from rows
        return
    with open_text(path) as file:
        lines = _BoundedLines(file)
        reader = csv.reader(lines, delimiter=delimiter, skipinitialspace=True)
        line = 1
        try:
            for cells in reader:
                if any(cells) and not (line == 1 and cells[0].startswith("sep=")):
                    yield line, cells
                line = reader.line_num + 1
                lines.remaining_chars = CSV_RECORD_MAX_CHARS
        except csv.Error as error:
            raise LocatedError(
                f"line {line}", f" cannot be read: {error}", field=str(path), fix="save it as CSV"
            ) from None


def _clean(cells: Sequence[str]) -> Sequence[str]:
    """Strip cells, undo formula escaping, and normalize Unicode to NFC so that equal texts compare equal."""
    text = "".join(cells)
    if "'" in text:
        cells = [_ESCAPED_FORMULA.sub("", cell) for cell in cells]
    if text.isascii():
        return [cell.strip() for cell in cells] if " " in text or "\t" in text else cells
    return [normalize("NFC", cell.strip()) for cell in cells]


def _find_delimiter(path: Path) -> str:
    """Return the delimiter that splits the first lines into equally many cells, or the one in Excel's `sep=` line."""
    with open_text(path) as file:
        lines = [line for line in file.read(CSV_RECORD_MAX_CHARS).splitlines()[:100] if line.strip()]
    for line, following in pairwise([*lines, ""]):
        if line.startswith("sep=") and len(line.strip()) == 5:
            return line[4]
        try:
            counts = {mark: _count_cells(line, mark) for mark in _DELIMITERS}
            fitting = [mark for mark, count in counts.items() if 1 < count == _count_cells(following, mark)]
        except csv.Error:  # The error is reported when the line is read as a record.
            break
        if max(counts.values()) > 1:
            # where semicolons or tabs fit, commas are decimal commas or part of a name
            return max([mark for mark in fitting if mark in ";\t"] or fitting or counts, key=lambda mark: counts[mark])
    return ","


def _count_cells(line: str, delimiter: str) -> int:
    return len(next(csv.reader([line], delimiter=delimiter), []))
