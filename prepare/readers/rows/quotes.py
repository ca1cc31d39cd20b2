"""Splits single records in Python, and tells where a stray quote would swallow rows.

A quote at the start of a cell opens it, even across lines. A record that breaks RFC 4180, or spans several lines, is
therefore checked against the width of the table:

- `"Great" she said` stays as it is written, with a note.
- If a stray quote spans lines that are all whole rows, a TSV file gives those rows, since such files are often written
  without quoting. A CSV file is refused.
- A record that follows RFC 4180 and has the width of the table is never refused or split. It gets a note if its lines
  look like rows, since two stray quotes give the same text. In a file of one column, every line looks like a row, so
  there is no note if the cell begins in the first row, ends before line 12, spans a blank line or follows such a cell.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Sequence

from ....protocol.errors import LocatedError
from ..layout.cells import Row, filled_places
from .lines import Lines

_UNQUOTED_SEPARATORS = "\t|"
_ONE_COLUMN_LINES_MIN = 12  # Fewer lines do not show that a column has one text per line.
_STRAY_QUOTE = "a quote does not enclose its cell, and is read as part of the text"
_JOINED_LINES = "quotes join several lines that look like rows into one row; if they are rows, remove those quotes"
_QUOTE_FIX = 'remove the quote, or enclose the cell in quotes and write each quote in it as ""'


class RecordSplitter:
    """Splits lines into rows. The first row gives the table's width."""

    def __init__(self, lines: Lines, separator: str, has_spaced_header: bool, is_text: bool) -> None:
        self._lines = lines
        self._separator = separator
        self._has_punctuation = separator not in _UNQUOTED_SEPARATORS and not has_spaced_header
        self._skips_spaces = has_spaced_header or not is_text
        self._reader = csv.reader(lines, delimiter=separator, skipinitialspace=self._skips_spaces, strict=True)
        self._width = 0
        self._has_multiline_cells = False  # Only those count whose lines do not look like rows.
        mark = re.escape(separator)
        quoted_text = r'[^"]*(?:""[^"]*)*'
        self._cell = re.compile(
            rf'{" *" * self._skips_spaces}(?:"({quoted_text})" *|((?:"{quoted_text}"(?!"))?[^{mark}]*))(?:{mark}|\Z)'
        )

    @property
    def row_sign(self) -> str:
        """A regular expression for the cells of several lines that `joined_lines_note` must see."""
        return re.escape(self._separator) + r"(\S|$)" * self._has_punctuation if self._width > 1 else ""

    def next_rows(self) -> list[Row] | None:
        """Return the rows of the next record, or None at the end of the file. Raises LocalError."""
        lines = self._lines
        lines.begin_record()
        try:
            cells = next(self._reader)
        except StopIteration:
            return None
        except csv.Error:
            rows = self._malformed_rows()
        else:
            self._width = self._width or _filled_width(cells)
            is_usual = len(lines.record) == 1 and self._fits(cells)
            rows = [(lines.first_number, cells, "")] if is_usual else self._well_formed_rows(cells)
        self._width = self._width or _filled_width(rows[0][1])
        return rows

    def joined_lines_note(self, number: int, cells: Sequence[str], record: Sequence[str]) -> str:
        """Return a note if the lines of a well-formed record look like rows, and else ""."""
        line_count = sum(1 for line in record if line.strip())
        if self._width == 1:  # In a column that has had one text per line, any line could be a row.
            is_unusual = number > 2 and number + line_count > _ONE_COLUMN_LINES_MIN and not self._has_multiline_cells
            looks_like_rows = is_unusual and line_count == len(record) > 1
            self._has_multiline_cells |= line_count > 1 and not looks_like_rows
        else:
            is_coincidence = len(cells) == self._width and not any(map(self._may_enclose_rows, cells))
            looks_like_rows = not is_coincidence and self._count_rows(record) > max(1, line_count // 2)
        return _JOINED_LINES if looks_like_rows else ""

    def _well_formed_rows(self, cells: list[str]) -> list[Row]:
        """Return the rows of a record that follows RFC 4180, which two stray quotes can also make it do."""
        number, record = self._lines.first_number, self._lines.record
        line_count = sum(1 for line in record if line.strip())
        if not self._fits(cells) and self._count_rows(record) == line_count > 0:
            if self._separator in _UNQUOTED_SEPARATORS:
                return self._separate_rows()
            if line_count > 1:
                raise self._quote_error()
        return [(number, cells, self.joined_lines_note(number, cells, record))]

    def _malformed_rows(self) -> list[Row]:
        """Return the rows of a record that breaks RFC 4180, if it has only one sensible reading."""
        lines = self._lines
        lines.begin_record(len(lines.record))
        try:  # A lenient reader finds the line in which the quotes end.
            next(csv.reader(lines, delimiter=self._separator, skipinitialspace=self._skips_spaces))
            problem = "a quote opens a cell, and is never closed" if lines.has_ended else ""
        except csv.Error as error:
            if len(lines.record) == 1:
                raise lines.error(str(error), "save it as CSV") from None
            problem = f"a quote opens a cell, and is not closed in time ({error})"
        line_count = sum(1 for line in lines.record if line.strip())
        row_count = self._count_rows(lines.record)
        if line_count == 1 or (row_count == line_count and self._separator in _UNQUOTED_SEPARATORS):
            return self._separate_rows()
        if problem or row_count > 1 or self._width < 2:
            raise self._quote_error(problem)
        row = self._row(lines.first_number, "".join(lines.record))
        if not self._fits(row[1]):
            raise self._quote_error()
        return [row]

    def _separate_rows(self) -> list[Row]:
        """Return the record's lines as rows. The last of several is read again, since it may open another cell."""
        lines = self._lines
        rows = [
            self._row(number, line) for number, line in enumerate(lines.record[:-1] or lines.record, lines.first_number)
        ]
        lines.begin_record(len(lines.record) - len(rows))
        return rows

    def _row(self, number: int, text: str) -> Row:
        """Split a record, keeping the quotes that do not enclose a whole cell."""
        text = text.rstrip("\r\n")
        cells = text.split(self._separator)
        if '"' in text:
            matches = self._cell.findall(text + self._separator)[:-1]
            quoted_cells = [plain or quoted.replace('""', '"') for quoted, plain in matches]
            cells = cells if self._fits(cells) and not self._fits(quoted_cells) else quoted_cells
        return number, cells, _STRAY_QUOTE if any(cell.lstrip().startswith('"') for cell in cells) else ""

    def _count_rows(self, record: Sequence[str]) -> int:
        """Count the lines of a record that would be whole rows on their own."""
        rows = (self._row(0, line)[1] for line in record if line.strip() and not self._is_prose(line))
        return sum(map(self._fits, rows)) if self._width > 1 else 0

    def _may_enclose_rows(self, cell: str) -> bool:
        """Return whether a cell has what stray quotes would enclose: a line's end and a whole row's separators."""
        has_line_end = "\n" in cell or "\r" in cell
        return has_line_end and cell.count(self._separator) >= self._width - 1 and not self._is_prose(cell)

    def _is_prose(self, line: str) -> bool:
        """Return whether each separator in a line is punctuation: followed by a space, unlike those of the header."""
        return self._has_punctuation and all(part[:1].isspace() for part in line.split(self._separator)[1:])

    def _fits(self, cells: Sequence[str]) -> bool:
        return len(cells) >= self._width and not any(cells[self._width :])

    def _quote_error(self, problem: str = "") -> LocatedError:
        last_number = self._lines.first_number + len(self._lines.record) - 1
        problem = problem or f"a quote opens a cell that would swallow the lines up to {last_number}"
        return self._lines.error(problem, _QUOTE_FIX)


def _filled_width(cells: Sequence[str]) -> int:
    return max(filled_places(cells), default=-1) + 1
