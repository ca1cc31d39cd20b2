"""Splits a CSV or TSV file into rows of text cells, in one pass. Every reader of such files uses this module.

A quote at the start of a cell opens it, even across lines, so one stray quote could swallow the rows below it. A record
that breaks RFC 4180, or spans several lines, is therefore checked against the width of the table:

- `"Great" she said` stays as it is written, with a note.
- If a stray quote spans lines that are all whole rows, a TSV file gives those rows, since such files are often written
  without quoting. A CSV file is refused.
- A record that follows RFC 4180 and has the width of the table is never refused or split. It gets a note if its lines
  look like rows, since two stray quotes give the same text.
"""

from __future__ import annotations

import csv
import io
import re
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import chain, count, islice, repeat
from operator import itemgetter
from typing import TextIO

from ...executor.limits import CHAT_RECORD_MAX_CHARS, CSV_RECORD_MAX_CHARS
from ...protocol.errors import LocatedError
from .data_file import CSV_SUFFIXES, DataFile
from .decoding import open_text
from .file_options import SPACES, WIDE_SPACES
from .layout_cells import Row
from .layout_separator import find_separator, is_padded, sample_rows, split_at_spaces

_UNQUOTED_DELIMITERS = "\t|"
_SAMPLED_LINES = 200
_BLOCK_CHARS = 4_096  # Larger blocks keep enough lists alive to start the garbage collector.
_ONE_COLUMN_LINES_MIN = 12  # Fewer lines do not show that a column has one text per line.
_DELIMITER_LINE = re.compile(r'"?sep=(?:([^"\r\n])["\s,;]*\Z)?', re.IGNORECASE)  # Excel's hint
_STRAY_QUOTE = "a quote does not enclose its cell, and is read as part of the text"
_JOINED_LINES = "quotes join several lines that look like rows into one row; if they are rows, remove those quotes"
_AFTER_PADDING = "the text after the commas that fill up the line is left out"
_QUOTE_FIX = 'remove the quote, or enclose the cell in quotes and write each quote in it as ""'


@contextmanager
def split_csv(
    source: DataFile, *, is_text: bool = False, find_first_line: Callable[[list[Row]], int] = lambda sample: 0
) -> Iterator[tuple[str, Iterator[Row]]]:
    """Yield a file's delimiter, and its rows that are not blank. Raises LocalError.

    With `is_text`, cells may be long, and spaces after a delimiter are kept unless the header has such spaces too.
    `find_first_line` gets the first rows, and returns the line in which the table begins, which gives its width.
    """
    previous_limit = csv.field_size_limit()
    try:
        if is_text:
            csv.field_size_limit(CHAT_RECORD_MAX_CHARS)
        with open_text(source) as file:
            lines = _Lines(file, source, 4 * CHAT_RECORD_MAX_CHARS if is_text else CSV_RECORD_MAX_CHARS)
            head = lines.peek()
            hint = _DELIMITER_LINE.match(head[0]) if head else None
            if hint:
                next(lines)
                del head[0]
            suffix = source.suffix
            delimiter = (
                source.options.separator
                or (hint and hint[1])
                or find_separator(head, is_text, is_csv=suffix in CSV_SUFFIXES)
                or ("\t" if suffix == ".tsv" else ",")
            )
            if delimiter in (SPACES, WIDE_SPACES):
                yield delimiter, _spaced_rows(lines, delimiter)
                return
            lines.begin_record()
            first_number = lines.first_number
            sample = sample_rows(head, delimiter, first_number)
            first_line = min(find_first_line(sample), sample[-1][0] if sample else 0)
            rows_above = [row for row in sample if row[0] < first_line]
            while lines.first_number < first_line:
                next(lines)
                lines.begin_record()
            head = head[lines.first_number - first_number :]
            header = next((line for line in head if line.strip(f"{delimiter} \t\r\n")), "")
            has_spaced_header = f"{delimiter} " in "".join(header.split('"')[::2])  # outside its quotes
            rows = chain(rows_above, _Splitter(lines, delimiter, has_spaced_header, is_text).rows())
            yield delimiter, _without_padding(rows) if delimiter != "," and is_padded(head) else rows
    finally:
        if is_text:
            csv.field_size_limit(previous_limit)


def _spaced_rows(lines: _Lines, separator: str) -> Iterator[Row]:
    """Yield the rows of a file whose cells are separated by spaces. Each line is one row."""
    lines.begin_record()
    for line in lines:
        if any(map(str.strip, cells := split_at_spaces(line, separator))):
            yield lines.first_number, cells, ""
        lines.begin_record()


def _without_padding(rows: Iterator[Row]) -> Iterator[Row]:
    for number, cells, note in rows:
        cell, _, rest = cells[-1].rstrip(", ").partition(",,")
        if cell.strip() or any(map(str.strip, cells[:-1])):
            yield number, [*cells[:-1], cell], note or (_AFTER_PADDING if rest else "")


def _filled_width(cells: Sequence[str]) -> int:
    return max((place for place, cell in enumerate(cells, 1) if cell.strip()), default=0)


class _Lines:
    """Feeds lines to `csv.reader`, limits the length of a record, and keeps its lines so that they can be put back."""

    def __init__(self, file: TextIO, source: DataFile, record_max_chars: int) -> None:
        self.source = source
        self.first_number = 1  # The number of the current record's first line.
        self.record = list[str]()  # The lines of the current record.
        self.has_ended = False  # Whether the file ended before the current record did.
        self._file = file
        self._record_max_chars = record_max_chars
        self._record_chars = 0
        self._pending = deque[str]()

    def __iter__(self) -> Iterator[str]:
        return self

    def __next__(self) -> str:
        line = self._pending.popleft() if self._pending else self._file.readline(self._record_max_chars + 1)
        if not line:
            self.has_ended = True
            raise StopIteration
        if len(line) > self._record_max_chars:
            place = f"line {self.first_number + len(self.record)}"
            problem = f" cannot be read: it has more than {self._record_max_chars} characters"
            raise LocatedError(place, problem, field=self.source.name, fix="save it as CSV")
        self.record.append(line)
        self._record_chars += len(line)
        if self._record_chars > self._record_max_chars:
            raise csv.Error(f"it has more than {self._record_max_chars} characters")
        return line

    def begin_record(self, lines_to_reread: int = 0) -> None:
        """End the current record. The next one begins with its last `lines_to_reread` lines."""
        for _ in range(lines_to_reread):
            self._pending.appendleft(self.record.pop())
        self.first_number += len(self.record)
        self.record = []
        self.has_ended = False
        self._record_chars = 0

    def read_block(self) -> list[str]:
        """Return the next lines without consuming them, or nothing if earlier ones are still waiting."""
        if self._pending:
            return []
        text = self._file.read(_BLOCK_CHARS) + self._file.readline(self._record_max_chars + 1)
        block = io.StringIO(text, newline="").readlines()
        self._pending += block
        return block if len(text) <= self._record_max_chars else []

    def skip_block(self) -> None:
        """Consume the lines that `read_block` has returned."""
        self.first_number += len(self._pending)
        self._pending.clear()

    def peek(self) -> list[str]:
        """Skip blank lines, and return the following ones without consuming them."""
        while (line := next(self, "")) and not line.strip():
            self.begin_record()
        with suppress(csv.Error):
            list(islice(self, _SAMPLED_LINES))
        head = list(self.record)
        self.begin_record(len(head))
        return head


class _Splitter:
    """Splits lines into rows. The first row gives the table's width."""

    def __init__(self, lines: _Lines, delimiter: str, has_spaced_header: bool, is_text: bool) -> None:
        self._lines = lines
        self._delimiter = delimiter
        self._has_spaced_header = has_spaced_header
        self._skips_spaces = has_spaced_header or not is_text
        self._width = 0
        self._has_multiline_cells = False  # Only those count whose lines do not look like rows.
        mark = re.escape(delimiter)
        quoted_text = r'[^"]*(?:""[^"]*)*'
        self._cell = re.compile(
            rf'{" *" * self._skips_spaces}(?:"({quoted_text})" *|((?:"{quoted_text}"(?!"))?[^{mark}]*))(?:{mark}|\Z)'
        )

    def rows(self) -> Iterator[Row]:
        lines = self._lines
        reader = csv.reader(lines, delimiter=self._delimiter, skipinitialspace=self._skips_spaces, strict=True)
        while True:
            lines.begin_record()
            if records := self._usual_records(lines.read_block()):
                yield from zip(count(lines.first_number), records, repeat(""))
                lines.skip_block()
                continue
            try:
                cells = next(reader)
            except StopIteration:
                return
            except csv.Error:
                rows = self._malformed_rows()
            else:
                if len(cells) == self._width > 0 and len(lines.record) == 1 and cells[0].strip():  # The usual case.
                    yield lines.first_number, cells, ""
                    continue
                rows = self._well_formed_rows(cells)
            for row in rows:
                if width := _filled_width(row[1]):
                    self._width = self._width or width
                    yield row

    def _usual_records(self, block: list[str]) -> list[list[str]]:
        """Split many lines at once, which is much faster. Return nothing unless each is a well-formed, whole row."""
        if not block or not self._width:
            return []
        try:
            records = list(
                csv.reader(block, delimiter=self._delimiter, skipinitialspace=self._skips_spaces, strict=True)
            )
        except csv.Error:
            return []
        lengths = set(map(len, records))
        if len(records) != len(block) or (lengths != {self._width} and not all(map(self._fits, records))):
            return []
        has_first_cells = all(map(str.strip, map(itemgetter(0), records)))
        return records if has_first_cells or all(map(str.strip, map("".join, records))) else []

    def _well_formed_rows(self, cells: list[str]) -> list[Row]:
        """Return the rows of a record that follows RFC 4180, which two stray quotes can also make it do."""
        number = self._lines.first_number
        line_count = sum(1 for line in self._lines.record if line.strip())
        self._width = self._width or _filled_width(cells)
        if not line_count or (line_count == 1 and self._fits(cells)):
            return [(number, cells, "")]
        row_count = self._count_rows()
        if row_count == line_count and not self._fits(cells):
            if self._delimiter in _UNQUOTED_DELIMITERS:
                return self._separate_rows()
            if line_count > 1:
                raise self._quote_error()
        is_unusual = number > 2 and number + line_count > _ONE_COLUMN_LINES_MIN and not self._has_multiline_cells
        if self._width == 1 and is_unusual and line_count == len(self._lines.record):
            row_count = line_count  # In a column that has had one text per line, any line could be a row.
        looks_like_rows = row_count > max(1, line_count // 2)
        self._has_multiline_cells |= line_count > 1 and not looks_like_rows
        is_coincidence = len(cells) == self._width > 1 and not any(map(self._may_enclose_rows, cells))
        return [(number, cells, _JOINED_LINES if looks_like_rows and not is_coincidence else "")]

    def _malformed_rows(self) -> list[Row]:
        """Return the rows of a record that breaks RFC 4180, if it has only one sensible reading."""
        lines = self._lines
        lines.begin_record(len(lines.record))
        try:  # A lenient reader finds the line in which the quotes end.
            next(csv.reader(lines, delimiter=self._delimiter, skipinitialspace=self._skips_spaces))
            problem = "a quote opens a cell, and is never closed" if lines.has_ended else ""
        except csv.Error as error:
            if len(lines.record) == 1:
                raise self._quote_error(str(error), "save it as CSV") from None
            problem = f"a quote opens a cell, and is not closed in time ({error})"
        line_count = sum(1 for line in lines.record if line.strip())
        row_count = self._count_rows()
        if line_count == 1 or (row_count == line_count and self._delimiter in _UNQUOTED_DELIMITERS):
            return self._separate_rows()
        if problem or row_count > 1 or self._width < 2:
            raise self._quote_error(problem)
        number, cells, note = self._row(lines.first_number, "".join(lines.record))
        if not self._fits(cells):
            raise self._quote_error()
        return [(number, cells, note)]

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
        cells = text.split(self._delimiter)
        if '"' in text:
            matches = self._cell.findall(text + self._delimiter)[:-1]
            quoted_cells = [plain or quoted.replace('""', '"') for quoted, plain in matches]
            cells = cells if self._fits(cells) and not self._fits(quoted_cells) else quoted_cells
        return number, cells, _STRAY_QUOTE if any(cell.lstrip().startswith('"') for cell in cells) else ""

    def _count_rows(self) -> int:
        """Count the lines of the record that would be whole rows on their own."""
        if self._width < 2:
            return 0
        rows = (self._row(0, line)[1] for line in self._lines.record if line.strip() and not self._is_prose(line))
        return sum(self._fits(cells) for cells in rows)

    def _may_enclose_rows(self, cell: str) -> bool:
        """Return whether a cell has what stray quotes would enclose: a line's end and a whole row's delimiters."""
        has_line_end = "\n" in cell or "\r" in cell
        return has_line_end and cell.count(self._delimiter) >= self._width - 1 and not self._is_prose(cell)

    def _is_prose(self, line: str) -> bool:
        """Return whether each delimiter in a line is punctuation: followed by a space, unlike those of the header."""
        if self._delimiter in _UNQUOTED_DELIMITERS or self._has_spaced_header:
            return False
        return all(part[:1].isspace() for part in line.split(self._delimiter)[1:])

    def _fits(self, cells: Sequence[str]) -> bool:
        return len(cells) >= self._width and not any(cells[self._width :])

    def _quote_error(self, problem: str = "", fix: str = _QUOTE_FIX) -> LocatedError:
        lines = self._lines
        last_number = lines.first_number + len(lines.record) - 1
        problem = problem or f"a quote opens a cell that would swallow the lines up to {last_number}"
        return LocatedError(
            f"line {lines.first_number}", f" cannot be read: {problem}", field=lines.source.name, fix=fix
        )
