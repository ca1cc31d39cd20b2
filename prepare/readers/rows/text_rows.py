"""Splits a text file into rows, in one pass.

Python splits the first rows, which give the layout. pyarrow splits the others, a block of lines at a time. It repairs
stray quotes silently and knows only one width, so a block that is not regular goes back to Python.
"""

from __future__ import annotations

import csv
import io
import re
from array import array
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace

import numpy as np
import pyarrow
import pyarrow.csv
from numpy.typing import NDArray
from pyarrow import compute

from ....executor.limits import CHAT_RECORD_MAX_CHARS, CSV_RECORD_MAX_CHARS
from ..arrow_buffers import Strings, as_mask, strings_from
from ..data_file import CSV_SUFFIXES, DataFile
from ..decoding import open_text
from ..file_options import SPACES, WIDE_SPACES
from ..layout.cells import Row
from ..layout.separator import find_separator, is_padded, sample_rows, split_at_spaces
from .blocks import Block, blocks_of
from .lines import Lines
from .quotes import RecordSplitter

_BLOCK_CHARS = 1 << 20
_BLOCK_COLUMNS = 64  # A wider table gets larger blocks, since each column of a block has a fixed cost.
_BLOCK_GROWTH_MAX = 8
_SEPARATOR_LINE = re.compile(r'"?sep=(?:([^"\r\n])["\s,;]*\Z)?', re.IGNORECASE)  # Excel's hint
_AFTER_PADDING = "the text after the commas that fill up the line is left out"


@contextmanager
def open_text_rows(source: DataFile, is_text: bool, find_first_line: Callable[[list[Row]], int]) -> Iterator[TextRows]:
    """Open a CSV file, or one whose cells are separated by spaces. Raises LocalError.

    With `is_text`, cells may be long, and spaces after a separator are kept unless the header has such spaces too.
    `find_first_line` gets the first rows, and returns the line in which the table begins, which gives its width.
    """
    previous_limit = csv.field_size_limit()
    try:
        if is_text:
            csv.field_size_limit(CHAT_RECORD_MAX_CHARS)
        with open_text(source) as file:
            lines = Lines(file, source.name, 4 * CHAT_RECORD_MAX_CHARS if is_text else CSV_RECORD_MAX_CHARS)
            yield TextRows(lines, source, is_text, find_first_line)
    finally:
        csv.field_size_limit(previous_limit)


class TextRows:
    """Gives the rows that are not blank: some from `rows`, and then the others from `blocks`."""

    def __init__(
        self, lines: Lines, source: DataFile, is_text: bool, find_first_line: Callable[[list[Row]], int]
    ) -> None:
        head = lines.peek()
        if hint := _SEPARATOR_LINE.match("".join(head[:1])):
            next(lines)
            lines.begin_record()
            del head[0]
        self.separator = separator = (
            source.options.separator
            or (hint and hint[1])
            or find_separator(head, is_text, is_csv=source.suffix in CSV_SUFFIXES)
            or ("\t" if source.suffix == ".tsv" else ",")
        )
        sample = sample_rows(head, separator, lines.first_number)
        first_line = min(find_first_line(sample), sample[-1][0]) if sample else 0
        while lines.first_number < first_line:  # Quotes in a title swallow nothing.
            next(lines)
            lines.begin_record()
            del head[0]
        header = next((line for line in head if line.strip(f"{separator} \t\r\n")), "")
        has_spaced_header = f"{separator} " in "".join(header.split('"')[::2])  # outside its quotes
        self._lines = lines
        self._empty_lines = array("q")
        self._empty_widths = array("i")
        self._waiting_rows = deque(row for row in sample if row[0] < first_line)
        self._is_spaced = separator in (SPACES, WIDE_SPACES)
        self._is_padded = separator != "," and not self._is_spaced and is_padded(head)
        self._splitter = RecordSplitter(lines, separator[0], has_spaced_header, is_text)
        self._suits_arrow = separator.isascii() and not (
            self._is_spaced or self._is_padded or (is_text and has_spaced_header)
        )

    def rows(self, *, only_pending: bool = False) -> Iterator[Row]:
        """Yield rows that Python splits: all, or only those that begin in the lines that were put back."""
        while self._waiting_rows or self._lines.pending or not only_pending:
            if not self._waiting_rows:
                if (rows := self._next_rows()) is None:
                    return
                self._waiting_rows += rows
            number, cells, note = self._waiting_rows.popleft()
            if self._is_padded and cells:
                cells[-1], _, rest = cells[-1].rstrip(", ").partition(",,")
                note = note or (_AFTER_PADDING if rest else "")
            if any(map(str.strip, cells)):
                yield number, cells, note
            elif len(cells) > 1 or '"' in "".join(self._lines.record):
                self._empty_lines.append(number)
                self._empty_widths.append(len(cells))

    def empty_lines(self, width: int) -> NDArray[np.int64]:
        """Return the lines read so far that have at least `width` cells, all empty. A blank line has no cells."""
        return np.array(self._empty_lines, np.int64)[np.array(self._empty_widths) >= width]

    def blocks(self, width: int) -> Iterator[Block]:
        """Yield the remaining rows. Raises LocalError."""
        yield from blocks_of(self.rows(only_pending=self._suits_arrow), width)
        while text := self._lines.read_block(_BLOCK_CHARS * min(1 + width // _BLOCK_COLUMNS, _BLOCK_GROWTH_MAX)):
            if block := self._regular_block(text, width):
                yield self._without_empty_rows(block, text)
            else:
                self._lines.put_back(text)
                yield from blocks_of(self.rows(only_pending=True), width)

    def _without_empty_rows(self, block: Block, text: str) -> Block:
        """pyarrow gives a blank line the same cells as a line of separators, so the text has to tell them apart."""
        if (are_empty := block.are_empty(range(len(block.columns)))).any():
            lines = io.StringIO(text, newline="").readlines()
            for number in block.lines[are_empty].tolist():
                if self.separator in (line := lines[number - block.lines[0]]) or '"' in line:
                    self._empty_lines.append(number)
                    self._empty_widths.append(len(block.columns))
        return block.without(are_empty)

    def _next_rows(self) -> list[Row] | None:
        if not self._is_spaced:
            return self._splitter.next_rows()
        self._lines.begin_record()
        line = next(self._lines, None)
        return None if line is None else [(self._lines.first_number, split_at_spaces(line, self.separator), "")]

    def _regular_block(self, text: str, width: int) -> Block | None:
        """Split lines with pyarrow, or return None unless each record is blank, or well-formed and of this width."""
        if text[-1] not in "\r\n":  # The file ends here, or the line is too long.
            return self._regular_block(f"{text}\n", width) if len(text) <= self._lines.record_max_chars else None
        if text[0] == "\ufeff" or "\0" in text:  # pyarrow drops the one, and may overlook quotes after the other.
            return None
        if width > _BLOCK_COLUMNS // 4 and _line_count(text) * width > 2 * len(text):
            return None  # pyarrow would fill each blank line with empty cells.
        data = text.encode()
        has_quotes = '"' in text
        if has_quotes and not _is_well_formed(data, self.separator):
            return None
        names = list(map(str, range(width)))
        try:
            table = pyarrow.csv.read_csv(
                pyarrow.py_buffer(data),
                pyarrow.csv.ReadOptions(use_threads=False, block_size=len(data) + 1, column_names=names),
                pyarrow.csv.ParseOptions(
                    delimiter=self.separator, newlines_in_values=has_quotes, ignore_empty_lines=False
                ),
                pyarrow.csv.ConvertOptions(check_utf8=False, column_types=dict.fromkeys(names, pyarrow.string())),
            )
        except pyarrow.ArrowInvalid:
            return None
        (batch,) = table.combine_chunks().to_batches()
        block = Block(self._lines.first_number + np.arange(batch.num_rows), batch.columns)
        line_count = _line_count(text) if has_quotes else len(block)
        self._lines.first_number += line_count
        return block if line_count == len(block) else self._with_line_breaks(block, text)

    def _with_line_breaks(self, block: Block, text: str) -> Block:
        """Renumber the rows of a block whose cells have line breaks, and note those that may have swallowed rows."""
        breaks = np.zeros(len(block), np.int64)
        may_hold_rows = np.zeros(len(block), bool)
        for cells in block.columns:
            feeds, returns, pairs = (_counts(cells, end) for end in ("\n", "\r", "\r\n"))
            if (counts := feeds + returns - pairs).any():
                breaks += counts
                may_hold_rows |= (counts > 0) & as_mask(compute.match_substring_regex(cells, self._splitter.row_sign))
        block = replace(block, lines=block.lines + np.cumsum(breaks) - breaks)
        indices = np.flatnonzero(may_hold_rows)
        lines = io.StringIO(text, newline="").readlines() if len(indices) else []
        odd_rows = dict[int, Row]()
        for index, (number, cells, _) in zip(indices, block.rows(indices), strict=True):
            start = number - block.lines[0]
            if note := self._splitter.joined_lines_note(number, cells, lines[start : start + breaks[index] + 1]):
                odd_rows[number] = number, cells, note
        return replace(block, odd_rows=odd_rows)


def _counts(cells: Strings, text: str) -> NDArray[np.int64]:
    return np.from_dlpack(compute.count_substring(cells, text)).astype(np.int64)


def _line_count(text: str) -> int:
    return text.count("\n") + (text.count("\r") - text.count("\r\n") if "\r" in text else 0)


def _is_well_formed(data: bytes, separator: str) -> bool:
    """Return whether each quote that begins a cell also encloses it."""
    ends = rf"\x{ord(separator):02x}\r\n"
    cell = rf'"(?:[^"]|"")*"| *(?:[^" {ends}][^{ends}]*)?'
    text = strings_from(data, np.array([0, len(data)]))
    return bool(compute.match_substring_regex(text, rf"\A(?:(?:{cell})[{ends}])*\z")[0].as_py())
