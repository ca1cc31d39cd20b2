"""Finds what separates the cells of a text file, from its first lines."""

from __future__ import annotations

import csv
import re
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise

from ..chat_forms import RECORD_COLUMNS
from ..file_options import SPACES, WIDE_SPACES
from .cells import Row, filled_places, is_comment, is_plain_number, is_value, pattern_of

_DELIMITERS = ",;\t|"
_SPACED_CELLS = {
    SPACES: re.compile(r'"([^"]*)"(?!\S)|((?:^\s*#\s+)?\S+)'),
    WIDE_SPACES: re.compile(r'"([^"]*)"(?!\S)|(\S+(?: \S+)*)'),
}
_ALIGNED_NUMBERS = re.compile(r"\d\.? {2,}[-.]?\d")
_SHORT_NAME = re.compile(r"[^\s=]{0,40}( [^\s=]{1,20}){0,3}")
_COLUMN_NAME = re.compile(r"[a-z_]+|Text|TEXT")


def split_at_spaces(line: str, separator: str) -> list[str]:
    """Split a line whose cells are separated by `SPACES` or `WIDE_SPACES`. Quotes keep a cell together."""
    if separator == SPACES and '"' not in line and "#" not in line:
        return line.split()
    return [quoted or plain for quoted, plain in _SPACED_CELLS[separator].findall(line)]


def sample_rows(lines: Sequence[str], separator: str, first_line: int = 1) -> list[Row]:
    """Split some lines without checking their quotes, and return the rows that are not blank."""
    rows = list[Row]()
    if separator in _SPACED_CELLS:
        rows += ((number, split_at_spaces(line, separator), "") for number, line in enumerate(lines, first_line))
    else:
        reader = csv.reader(lines, delimiter=separator, skipinitialspace=True)
        number = first_line
        with suppress(csv.Error):  # The error is reported when the line is read as a row.
            for cells in reader:
                rows.append((number, cells, ""))
                number = first_line + reader.line_num
    return [row for row in rows if any(map(str.strip, row[1]))]


def find_separator(lines: Sequence[str], is_text: bool, *, is_csv: bool = False) -> str | None:
    """Return the separator that splits most lines into equally many cells, or None if there is one column.

    With `is_text`, cells are texts, which may contain any delimiter. `is_csv` says that the file is named as one with a
    delimiter, so single spaces are more likely part of its cells.
    """
    if has_comments := is_comment("".join(lines[:1])) and not _is_header_of_all(lines):
        lines = [line for line in lines if not is_comment(line)]
    records = {mark: [cells for _, cells, _ in sample_rows(lines, mark)] for mark in _DELIMITERS}
    widths = {mark: list(map(len, rows)) for mark, rows in records.items()}
    first_mark = _first_row_delimiter(widths)
    if first_mark is None and lines and _names_one_column(lines, is_text):
        return ";" if _has_decimal_commas(records[","]) else None
    counts = {mark: _usual_width(widths[mark])[1] for mark in _DELIMITERS}
    if is_padded(lines) and 2 * counts[";"] > len(widths[";"]):
        header = next((line for line in lines if re.search(r";|,[^,\s]", line)), "")
        if ";" in header:
            return ";"
    best_count = max(counts.values())
    first_widths = widths[first_mark] if first_mark else []
    whole_widths = first_widths[:-1] if len(first_widths) > 2 else first_widths  # The sample may end within a row.
    mark = first_mark if len(set(whole_widths)) == 1 else None
    if mark is None and best_count > is_text:
        marks = [mark for mark in _DELIMITERS if counts[mark] >= 0.8 * best_count]
        # Where semicolons or tabs fit, commas are decimal commas or part of a name.
        mark = max([mark for mark in marks if mark in ";\t"] or marks, key=lambda mark: _usual_width(widths[mark]))
    if first_mark and any("\n" in cell or "\r" in cell for cells in records[first_mark][1:] for cell in cells):
        return mark or first_mark  # Quoted cells of several lines may hold anything, even an aligned table.
    is_usual = mark is not None and 2 * counts[mark] >= len(widths[mark])
    if mark == "\t" and _has_doubled_tabs(records[mark]):
        return SPACES
    if (not is_usual or _has_aligned_numbers(records[str(mark)])) and (spaces := _aligning_spaces(lines, is_csv)):
        return spaces
    mark = mark if is_usual or (mark and not is_text) else first_mark
    if mark and (first_mark is None or has_comments) and not _has_table_rows(records[mark], is_usual):
        return None
    return None if mark and first_mark is None and _is_punctuation(lines, mark) else mark


def is_padded(lines: Sequence[str]) -> bool:
    """Return whether a spreadsheet has taken commas for the separator, and filled up the lines with them."""
    lines = [line.rstrip() for line in lines if line.strip()]
    if len(lines) < 2 or not lines[0].endswith(","):
        return False
    return sum(line.count(",") == lines[0].count(",") or line.endswith(",") for line in lines) >= 0.9 * len(lines)


def _is_header_of_all(lines: Sequence[str]) -> bool:
    """Return whether a delimiter splits the first line and all others alike."""
    widths = ({len(cells) for _, cells, _ in sample_rows(lines, mark)} for mark in _DELIMITERS)
    return any(len(counts) == 1 and counts != {1} for counts in widths)


def _usual_width(widths: Sequence[int]) -> tuple[int, int]:
    """Return the number of cells above 1 that accounts for the most separators, and how many rows have it."""
    counts = Counter(width for width in widths if width > 1)
    return max(counts.items(), key=lambda item: item[1] * (item[0] - 1 if item[1] > 1 else 1), default=(1, 0))


def _first_row_delimiter(widths: dict[str, list[int]]) -> str | None:
    """Return the delimiter of the first row, preferring one that gives the second row as many cells."""
    candidates = {mark: counts[0] for mark, counts in widths.items() if counts and counts[0] > 1}
    fitting = [mark for mark, count in candidates.items() if widths[mark][1:2] == [count]]
    preferred = [mark for mark in fitting if mark != ","] or fitting or list(candidates)
    return max(preferred, key=candidates.__getitem__, default=None)


def _names_one_column(lines: Sequence[str], is_text: bool) -> bool:
    """Return whether a first line of one cell is the header of one column, and not a title."""
    if is_text and _COLUMN_NAME.fullmatch(lines[0].strip().strip('"')):
        return True
    return len(lines) > 1 and all(is_value(line) for line in lines[1:] if line.strip()) and bool(lines[1].strip())


def _has_table_rows(records: Sequence[Sequence[str]], is_usual: bool) -> bool:
    """Return whether two different rows of one width follow each other. If few rows are so wide, they need values."""
    pairs = (pair for pair in pairwise(records) if len(pair[0]) == len(pair[1]) > 1 and pair[0] != pair[1])
    return any(is_usual or any(map(is_value, lower)) for _, lower in pairs)


def _is_punctuation(lines: Sequence[str], mark: str) -> bool:
    """Return whether the lines below a first line of one cell are texts with `mark`, and no table below its title.

    A table has a column of values, a blank line above it, or a header: short names with no space after the mark.
    """
    rows = sample_rows(lines, mark)
    first_number = next(number for number, cells, _ in rows if len(cells) > 1)
    if mark == "\t" or pattern_of(rows).values or not all(map(str.strip, lines[:first_number])):
        return False
    cells = [cell.rstrip() for cell in next(csv.reader(lines[first_number - 1 : first_number], delimiter=mark))]
    if any(not set(cells).isdisjoint(later) for number, later, _ in rows if number > first_number):
        return True  # They are tags such as `Action|Drama`, and no names.
    has_known_name = any(cell.strip(' "').lower() in RECORD_COLUMNS for cell in cells)
    return not has_known_name and not all(_SHORT_NAME.fullmatch(cell) and cell[:1] != " " for cell in cells)


def _has_decimal_commas(records: Sequence[Sequence[str]]) -> bool:
    return any(len(cells) > 1 for cells in records) and all(is_plain_number(",".join(row)) for row in records[1:])


def _has_aligned_numbers(records: Sequence[Sequence[str]]) -> bool:
    """Return whether most rows have a cell with several numbers, for which the header does not have just one name."""
    is_aligned_first = any("  " in cell.strip() for cell in records[0])
    return is_aligned_first and 2 * sum(any(map(_ALIGNED_NUMBERS.search, cells)) for cells in records) > len(records)


def _has_doubled_tabs(records: Sequence[Sequence[str]]) -> bool:
    """Return whether rows differ in their number of tabs, but not in their number of words."""
    fills = {len(filled_places(cells)) for cells in records}
    has_single_words = not any(" " in cell.strip() or '"' in cell for cells in records for cell in cells)
    ends = {filled_places(cells)[-1] for cells in records}
    return has_single_words and len(fills) == 1 and len(ends) > 1 and len(set(map(len, records))) > 1


def _aligning_spaces(lines: Sequence[str], is_csv: bool) -> str | None:
    """Return the kind of spaces that splits the lines into equally many cells, of which many are numbers."""
    counts = dict[str, int]()
    for separator in _SPACED_CELLS:
        records = [cells for _, cells, _ in sample_rows(lines, separator)]
        width, count = _usual_width(list(map(len, records)))
        cells = [cell for cells in records if len(cells) == width for cell in cells]
        has_gaps = 2 * sum("  " in line.strip() for line in lines) > len(records)
        first_width = len(filled_places(records[0] if records else ()))
        is_one_column = first_width == 1 and width < 4 and not has_gaps
        if is_csv and not has_gaps and '"' not in "".join(lines[:1]):
            has_words = not all(is_value(cell) for cells in records[1:] if len(cells) == width for cell in cells)
            is_one_column |= has_words and (width == 2 or first_width != width)
        share = 0.2 if has_gaps else 0.4
        if count >= max(2, 0.7 * len(records)) and sum(map(is_value, cells)) > share * len(cells) and not is_one_column:
            counts[separator] = count
    return max(counts, key=counts.__getitem__, default=None)
