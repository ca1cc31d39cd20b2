"""Finds where a table begins in a sample of rows, and which of its first rows are its header.

Sales by shop            a title, since it is much narrower than the table
Updated:  2024-05-01     as wide as a small table, but a better header follows
          2023    2024   part of the header, since the names below it repeat
shop      sales   sales  the header: words above values
          EUR     EUR    units: more words above values
North     12.5    13.1   the first example
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import pairwise
from statistics import median

from ..datasets.class_checks import header_key
from .layout_cells import (
    Pattern,
    Row,
    cell_at,
    filled_places,
    follows_blank,
    is_comment,
    is_double_spaced,
    is_plain_number,
    is_rule,
    is_value,
    kind_of,
    pattern_of,
)
from .layout_names import joined_names

_ROWS_ABOVE_MAX = 150
_EXTRA_HEADER_ROWS_MAX = 2
_DESCRIPTIONS_MAX = 12
_NAME_MAX_CHARS = 60
_CATEGORY_ROWS_MIN = 4  # A column holds categories if each of its texts fills this many rows on average.
_RECURRING_PER_RARE_CELL = 5  # A long example may well have one rare category.
_BRACKETED = re.compile(r"[(\[][^\"'()\[\]]{1,24}[)\]]")
_UNIT = re.compile(r"(in )?(1[ ,.]?000 )?([%‰°$€£¥].{0,6}|[kcm]?[gml][²³23]?|EUR|USD|GBP|CHF|\w{1,4}/\w{1,3}[²³]?)")
_YEAR = re.compile(r"(19|20)\d\d")


@dataclass(frozen=True, slots=True)
class Head:
    """The top of a table, as indices into the sample. Rows between the header and the first example hold units."""

    header: range  # Without a header, it is empty and begins at the first example.
    first_example: int
    is_certain: bool = True  # Whether the choice between a header and an example is.


def find_head(rows: Sequence[Row], expected_names: Collection[str] = ()) -> Head:
    """Find the top of the table. `expected_names` lists the column names that the caller looks for."""
    sample = _Sample(rows, pattern_of(rows), frozenset(map(header_key, expected_names)))
    start = sample.first_wide_row()
    is_header, is_certain = sample.is_header(start)
    if is_header:
        return sample.head_around(start, is_certain)
    while start and sample.is_example(start - 1):
        start -= 1
    if start and sample.is_narrow_header(start - 1):
        return Head(range(start - 1, start), start)
    return Head(range(start, start), start, is_certain)


@dataclass(frozen=True, slots=True)
class _Sample:
    rows: Sequence[Row]
    pattern: Pattern
    expected_keys: frozenset[str]

    def first_wide_row(self) -> int:
        """Return the header, or the first full example of a table that has none."""
        wide = [index for index in range(len(self.rows))[:_ROWS_ABOVE_MAX] if self.pattern.is_wide(self._cells(index))]
        wide = [index for index in wide if not self._is_remark(index)] or [0]
        start = wide[0]
        for index in wide[1:]:
            if self._is_better_header(index, start):
                start = index
        return start

    def is_header(self, index: int) -> tuple[bool, bool]:
        """Return whether a table's first row is its header, and whether that is certain."""
        if self._has_expected_name(index):
            return True, True
        cells = self._cells(index)
        places = filled_places(cells)
        words = [place for place in places if kind_of(cells[place]) == "word"]
        if any(place in self.pattern.values and not self._recurs(index, place) for place in words):
            return True, True
        numbers = [cells[place] for place in places if is_plain_number(cells[place])]
        if not numbers:
            is_example = self._resembles_examples(index)
            return not is_example, not is_example
        if self._has_years(index):
            return True, not words or len(numbers) > 2
        if any(self._recurs(index, place) for place in words):
            return False, True
        is_consecutive = all(map(str.isdecimal, numbers)) and all(
            float(right) - float(left) == 1 for left, right in pairwise(numbers)
        )
        if words:  # Columns may be named by ages, or by wavelengths.
            values_rise = all(a < b for a, b in pairwise(float(cell.replace(",", ".")) for cell in numbers))
            is_header = (is_consecutive and len(numbers) > 1) or (values_rise and len(numbers) > 5)
            return is_header, index + 1 == len(self.rows)
        # pandas calls the columns of an array 0, 1, 2.
        has_fractions = any(not cell.lstrip("-").isdecimal() for row in self.rows[index + 1 :] for cell in row[1])
        is_header = is_consecutive and numbers[0] == "0" and len(numbers) > (1 if has_fractions else 5)
        return is_header, not is_header

    def is_example(self, index: int) -> bool:
        """Return whether a row directly above the full rows is one of them, with gaps."""
        values, words = self.pattern.count(self._cells(index))
        return values > 0 and not words and not follows_blank(self.rows[index], self.rows[index + 1])

    def is_narrow_header(self, index: int) -> bool:
        """Return whether a row directly above the examples names some of their columns, and is no title."""
        places = filled_places(self._cells(index))
        is_apart = follows_blank(self.rows[index], self.rows[index + 1]) or self._is_labelled(index)
        first_place = filled_places(self._cells(index + 1))[0]
        return not is_apart and (len(places) > 1 or places[0] > first_place)

    def head_around(self, index: int, is_certain: bool) -> Head:
        """Add to a header the rows that complete its names, and find the rows of units below it."""
        first_example = index + 1
        while first_example <= index + _EXTRA_HEADER_ROWS_MAX and self._is_below_header(first_example, index):
            first_example += 1
        headers_end = first_example
        first_example = max(first_example, self._descriptions_end(index + 1))
        used_places = {place for _, cells, _ in self.rows[first_example:] for place in filled_places(cells)}

        def flaws(header: range) -> int:
            names = joined_names([self._cells(row) for row in header])
            return len(used_places) - len({cell_at(names, place) for place in used_places} - {""})

        top = index
        while top and index - top < _EXTRA_HEADER_ROWS_MAX and self._may_name_groups(top - 1):
            top -= 1
        headers = [range(first, end + 1) for first in range(top, index + 1) for end in range(index, headers_end)]
        return Head(min(headers, key=lambda header: (flaws(header), len(header))), first_example, is_certain)

    def _is_better_header(self, index: int, start: int) -> bool:
        """Return whether a row is the header, so that the rows from `start` up to it only describe the table."""
        if not self._has_names(index) or self._keys(index) == self._keys(start):
            return False
        above = range(start, index)
        is_fuller = self._fill(index) > max(map(self._fill, above))
        is_apart = all(map(self._is_labelled, above)) or (
            follows_blank(self.rows[index - 1], self.rows[index]) and not is_double_spaced(self.rows[index - 1 :])
        )
        if self._has_expected_name(start) and (self._fill(start) >= self.pattern.fill or not self.pattern.values):
            return False
        if not self.pattern.values:
            if self._has_expected_name(index):
                return is_fuller or (is_apart and len(self.rows) - index > len(above))
            return is_fuller and (is_apart or any(is_value(cell) for row in above for cell in self._cells(row)))
        if is_fuller:
            return True
        example_count = sum(self._is_full_example(row) for row in above)
        has_begun = example_count > (self.pattern.fill < 3) and not all(map(self._is_labelled, above))
        return is_apart and not has_begun and self._fill(index) >= self.pattern.fill and index + 1 < len(self.rows)

    def _has_names(self, index: int) -> bool:
        """Return whether a row looks like a header in itself."""
        cells = self._cells(index)
        places = filled_places(cells)
        if all(_BRACKETED.fullmatch(cells[place]) for place in places[1:] or places):
            return False
        if self.pattern.values:
            values, words = self.pattern.count(cells)
            if self._has_years(index):
                return True
            if values or 2 * words <= len(self.pattern.values):
                return False
        elif any(len(cells[place]) > _NAME_MAX_CHARS or kind_of(cells[place]) != "word" for place in places):
            return False
        return not any(self._recurs(index, place) for place in places if place in (self.pattern.values or places))

    def _has_years(self, index: int) -> bool:
        """Return whether all numbers of a row are years in order."""
        cells = self._cells(index)
        places = [place for place in filled_places(cells) if is_value(cells[place])]
        if len(places) < 2 or not self._has_only_years(index):
            return False
        steps = {int(cells[right]) - int(cells[left]) for left, right in pairwise(places)}
        return min(steps) > 0 or max(steps) < 0

    def _has_only_years(self, index: int) -> bool:
        """Return whether the values of a row are years, above columns that do not hold years."""
        cells = self._cells(index)
        places = [place for place in filled_places(cells) if is_value(cells[place])]
        if not places or not all(_YEAR.fullmatch(cells[place]) for place in places):
            return False
        below = [cell for place in places for cell in self._below(index, place) if cell]
        return 2 * sum(_YEAR.fullmatch(cell) is not None for cell in below) <= len(below)

    def _resembles_examples(self, index: int) -> bool:
        """Return whether a row without plain numbers is like the rows below it.

        One word that recurs is not enough, since a column "smoker" may hold "smoker" and "non-smoker". A word that
        is none of its column's few categories is a name.
        """
        cells = self._cells(index)
        places = filled_places(cells)
        below = {place: self._below(index, place) for place in places}
        if self.pattern.values and all(
            _shape(cell_at(cells, place)) in map(_shape, self._below(index, place)) for place in self.pattern.values
        ):
            return any(is_value(cells[place]) for place in places) and len(self.rows) > index + 1
        others = [place for place in places if not self._recurs(index, place)]
        if len(places) < 2 or len(others) == len(places) or len(self.rows) < index + 5:
            return False
        rare_count = sum(_CATEGORY_ROWS_MIN * len(set(below[place])) <= len(below[place]) for place in others)
        if _RECURRING_PER_RARE_CELL * rare_count > len(places) - len(others):
            return False
        return 2 * len(others) < len(places) or all(_is_like(cells[place], below[place]) for place in others)

    def _is_below_header(self, index: int, header: int) -> bool:
        """Return whether a row holds units or the lower halves of names."""
        if index + 1 >= len(self.rows) or self._keys(index) == self._keys(header):
            return False
        cells = self._cells(index)
        texts = [cells[place] for place in filled_places(cells)]
        values, words = self.pattern.count(cells)
        labels = [place for place in self.pattern.labels if cell_at(cells, place)]
        lacks_labels = bool(self.pattern.labels) and not labels
        if is_rule(cells) or (lacks_labels and len(texts) > 1 and self._has_only_years(index)):
            return True
        if values or any(self._recurs(index, place) for place in self.pattern.values if cell_at(cells, place)):
            return False
        if not words:
            are_signs = all(text == "-" or _UNIT.fullmatch(text) for text in texts)
            has_signs = are_signs and not labels and any(cell_at(cells, place) for place in self.pattern.values)
            return has_signs or (len(texts) > 1 and all(map(_BRACKETED.fullmatch, texts)))
        has_units = any(_BRACKETED.fullmatch(text) or _UNIT.fullmatch(text) for text in texts)
        if len(texts) == 1 and filled_places(cells)[0] == filled_places(self._cells(header))[0]:
            return has_units  # Otherwise it is the heading of a section.
        has_example_label = any(self._recurs(index, place) for place in labels)
        return not has_example_label and (has_units or lacks_labels or words == len(self.pattern.values) > 1)

    def _descriptions_end(self, start: int) -> int:
        """Return the end of a block below the header that gives each column's code, unit and source, or `start`."""
        block = range(start, min(start + _DESCRIPTIONS_MAX, len(self.rows) - _DESCRIPTIONS_MAX))
        kinds = {index: {self.pattern.kind_at(self._cells(index), at) for at in self.pattern.values} for index in block}
        described = [index for index in block if "word" in kinds[index] and "number" not in kinds[index]]
        if len(described) < 2 or described[0] != start or 3 * len(described) < described[-1] - start:
            return start
        end = described[-1] + 1
        later_words = {cell for place in self.pattern.numbers for cell in self._below(end - 1, place)}
        later_words = {cell for cell in later_words if kind_of(cell) == "word"}
        words = {cell_at(self._cells(index), place) for index in described for place in self.pattern.numbers} - {""}
        if len(later_words) > 1 or len(words) < 2 or words & later_words:
            return start
        while end in block and not any(is_value(cell_at(self._cells(end), place)) for place in self.pattern.numbers):
            end += 1
        return end

    def _may_name_groups(self, index: int) -> bool:
        if follows_blank(self.rows[index], self.rows[index + 1]) or self._is_labelled(index):
            return False
        return filled_places(self._cells(index))[-1] > min(self.pattern.labels | self.pattern.values, default=0)

    def _is_remark(self, index: int) -> bool:
        """Return whether a row is a comment. `# x,y` directly above values is their header, as NumPy writes it."""
        if not is_comment(self._cells(index)[0]) or index + 1 == len(self.rows):
            return False
        if self._fill(index) < self.pattern.fill or self._cells(index)[0].startswith("```"):
            return True
        return is_comment(self._cells(index + 1)[0]) and not is_comment(self.rows[-1][1][0])

    def _is_labelled(self, index: int) -> bool:
        """Return whether a row is a comment, or begins with a label such as "Account:"."""
        first_text = next(filter(None, self._cells(index)))
        return first_text.endswith(":") or (is_comment(first_text) and first_text != "#")

    def _is_full_example(self, index: int) -> bool:
        values, words = self.pattern.count(self._cells(index))
        return values > 0 and not words and self._fill(index) >= self.pattern.fill

    def _has_expected_name(self, index: int) -> bool:
        return not self.expected_keys.isdisjoint(self._keys(index))

    def _recurs(self, index: int, place: int) -> bool:
        """Return whether a cell's text is found below it, other than in a repetition of the top of the table."""
        text = cell_at(self.rows[index][1], place)
        later_rows = range(index + 1, len(self.rows))
        matches = (row for row in later_rows if cell_at(self.rows[row][1], place) == text)
        return any(self._keys(row) != self._keys(index) for row in matches)

    def _below(self, index: int, place: int) -> list[str]:
        return [cell_at(cells, place) for _, cells, _ in self.rows[index + 1 :]]

    def _cells(self, index: int) -> list[str]:
        return [cell.strip() for cell in self.rows[index][1]]

    def _keys(self, index: int) -> list[str]:
        return [key for key in map(header_key, self.rows[index][1]) if key]

    def _fill(self, index: int) -> int:
        return len(filled_places(self.rows[index][1]))


def _shape(cell: str) -> str:
    return re.sub(r"\d+([.,]\d{3})*", "0", cell.lstrip("-"))


def _is_like(cell: str, column: Sequence[str]) -> bool:
    """Return whether a cell is a sentence among sentences, or a code among codes."""
    if any(map(str.isdigit, cell)) and 2 * Counter(map(_shape, column))[_shape(cell)] > len(column):
        return True
    return len(cell.split()) > 3 and median(len(text.split()) for text in column) > 3
