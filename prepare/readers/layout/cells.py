"""Sorts cells into values, words and gaps. A table's rows are told from what surrounds them by that pattern."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import accumulate, pairwise
from statistics import median
from typing import Literal

from ...datasets.cell_numbers import possible_numbers
from ...datasets.cell_values import is_gap_marker, split_scale
from ...datasets.class_checks import first_date, header_key

Row = tuple[int, list[str], str]
"""The line in which a row begins, its cells, and a note if its quotes are doubtful."""
Kind = Literal["gap", "number", "date", "word"]
SHORT_TABLE_ROWS = 3  # So few rows do not show the types of their columns.
NAME_WORDS_MAX = 3  # A cell with more words is a sentence.
_VALUE_MAX_CHARS = 40
_PLAIN_NUMBER = re.compile(r"[-+]?(\d+([.,]\d*)?|[.,]\d+)(e[-+]?\d+)?", re.IGNORECASE)
_DATE_OR_TIME = re.compile(r"\d{1,4}[-/.:] ?\d[-+\d/.:, TZ]*( ?[AP]M)?|\d{4}[- ]?[MQT]\d\d?")
_COMMENT = re.compile(r"(#+|%|//)(\s|$)|```|@(relation|attribute|data|inputs?|outputs?)\b", re.IGNORECASE)


def kind_of(cell: str) -> Kind:
    """Return what a cell holds. A gap is empty, or a marker such as "n/a" or ".."."""
    cell = cell.strip()
    return "word" if len(cell) > _VALUE_MAX_CHARS else _short_kind(cell)


@lru_cache(maxsize=1 << 14)
def _short_kind(cell: str) -> Kind:
    if is_plain_number(cell):
        return "number"
    if is_gap_marker(cell):
        return "gap"
    if not any(map(str.isdigit, cell)):
        return "word"
    if possible_numbers(cell):
        return "number"
    return "date" if _DATE_OR_TIME.fullmatch(cell) or first_date([cell]) else "word"


def is_value(cell: str) -> bool:
    """Return whether a cell is a number, a date or a time."""
    return kind_of(cell) in ("number", "date")


def is_plain_number(cell: str) -> bool:
    """Return whether a cell is a number without thousands separators or a unit."""
    return _PLAIN_NUMBER.fullmatch(cell) is not None


def is_comment(text: str) -> bool:
    """Return whether a line or a first cell begins as a comment or a code fence does."""
    return _COMMENT.match(text.lstrip()) is not None


def filled_places(cells: Sequence[str]) -> list[int]:
    """Return the indices of the cells that are not blank."""
    return [place for place, cell in enumerate(cells) if cell and not cell.isspace()]


def cell_at(cells: Sequence[str], place: int) -> str:
    """Return a stripped cell, or "" beyond the row's end."""
    return cells[place].strip() if place < len(cells) else ""


def keys_of(cells: Iterable[str]) -> tuple[str, ...]:
    """Return what a row has in common with its repetition on another page or in a joined file."""
    return tuple(filter(None, map(header_key, cells)))


def follows_blank(previous: Row, row: Row) -> bool:
    """Return whether a blank line lies between two rows."""
    line_breaks = len(re.findall(r"\r\n?|\n", " ".join(previous[1])))
    return row[0] > previous[0] + line_breaks + 1


def is_double_spaced(rows: Sequence[Row]) -> bool:
    """Return whether blank lines are so frequent among some rows that they mean nothing."""
    return len(rows) > 2 and 3 * sum(follows_blank(*pair) for pair in pairwise(rows)) > 2 * (len(rows) - 1)


@dataclass(frozen=True, slots=True)
class Pattern:
    """What the ordinary rows of a table look like. Columns are given by their indices."""

    fill: int  # The usual number of cells that are not blank.
    values: frozenset[int]  # The columns of numbers or dates.
    numbers: frozenset[int]
    labels: frozenset[int]  # The columns that are mostly filled, and not with numbers.
    abbreviated: frozenset[int]  # The columns with numbers such as 1.2M, among which 900K is no code.

    def is_wide(self, cells: Sequence[str]) -> bool:
        """Return whether a row fills more than half as many cells as usual."""
        return 2 * len(filled_places(cells)) > self.fill

    def count(self, cells: Sequence[str]) -> tuple[int, int]:
        """Return how many values and how many words a row has in the columns of values."""
        kinds = Counter(_kind_in_column(cell_at(cells, place), place in self.abbreviated) for place in self.values)
        return kinds["number"] + kinds["date"], kinds["word"]

    def for_texts(self, names: Sequence[str], rows: Sequence[Row], text_names: Iterable[str]) -> Pattern:
        """Return the pattern for a language model, whose answers are texts even if most of them are numbers.

        The answers are the columns in `text_names`, or the only column of values beside sentences.
        """
        keys = keys_of(text_names)
        texts = {place for place, name in enumerate(names) if header_key(name) in keys}
        word_counts = ([len(cell_at(cells, place).split()) for _, cells, _ in rows] for place in self.labels)
        if len(self.values) == 1 and any(median(counts) > NAME_WORDS_MAX for counts in word_counts):
            texts |= self.values
        return replace(self, values=self.values - texts, numbers=self.numbers - texts)


def pattern_of(rows: Sequence[Row]) -> Pattern:
    """Find the pattern in a sample of rows, which may begin with titles and a header."""
    fills = sorted(len(filled_places(cells)) for _, cells, _ in rows)
    half = sum(fills) / 2  # Weighing rows by their cells keeps many short titles from outvoting a few rows.
    fill = next((count for count, total in zip(fills, accumulate(fills), strict=True) if total > half), 0)
    wide_rows = [cells for _, cells, _ in rows if 2 * len(filled_places(cells)) > fill]
    start = min(len(wide_rows) - 1, max(1, len(wide_rows) // 4))
    top_rows = {tuple(cells) for cells in wide_rows[:start] if not any(map(is_value, cells))}  # They may recur.
    body = [cells for cells in wide_rows[start:] if tuple(cells) not in top_rows] or wide_rows[start:]
    distinct_cells = {item for cells in wide_rows for item in enumerate(cells)}
    abbreviated = frozenset(place for place, cell in distinct_cells if _has_scale(cell) and is_value(cell))
    columns = defaultdict[int, Counter[Kind]](Counter)
    codes = Counter[int]()  # Among codes such as "PC 17", those without letters are no numbers either.
    for cells in body:
        for place in filled_places(cells):
            kind = _kind_in_column(cells[place], place in abbreviated)
            columns[place][kind] += 1
            codes[place] += kind == "word" and cells[place].strip()[-1].isdigit()
    for cells in wide_rows[:start]:  # A column with many gaps may have its only values there.
        for place in filled_places(cells):
            if is_value(cells[place]) and not columns[place]["word"]:
                columns[place][kind_of(cells[place])] += 1
    values = frozenset(
        place
        for place, kinds in columns.items()
        if (count := kinds["number"] + kinds["date"]) > kinds["word"] <= 2 + count // 10 and codes[place] < 2
    )
    numbers = frozenset(place for place in values if columns[place]["number"] > columns[place]["date"])
    labels = frozenset(place for place in columns.keys() - numbers if columns[place].total() >= 0.6 * len(body))
    return Pattern(fill, values, numbers, labels, abbreviated)


def _has_scale(cell: str) -> bool:
    return len(cell) <= _VALUE_MAX_CHARS and cell.endswith(("k", "K", "M", "B", "n", ")")) and split_scale(cell)[1] > 1


def _kind_in_column(cell: str, is_abbreviated: bool) -> Kind:
    return kind_of(split_scale(cell)[0] if is_abbreviated and _has_scale(cell) else cell)
