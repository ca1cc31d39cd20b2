"""Finds where a table begins in a sample of rows, and which of its first rows are its header.

Sales by shop            a title, since it is much narrower than the table
Updated:  2024-05-01     as wide as a small table, but words above values follow
          2023    2024   part of the header, since the names below it repeat
shop      sales   sales  the header: words above values
          EUR     EUR    units: more words above values
North     12.5    13.1   the first example
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise, zip_longest

from ...datasets.cell_values import is_missing_number
from .cells import (
    NAME_WORDS_MAX,
    SHORT_TABLE_ROWS,
    Pattern,
    Row,
    cell_at,
    filled_places,
    follows_blank,
    is_comment,
    is_double_spaced,
    is_plain_number,
    is_value,
    keys_of,
    kind_of,
    pattern_of,
)

_ROWS_ABOVE_MAX = 150
_EXTRA_HEADER_ROWS_MAX = 2
_DESCRIPTIONS_MAX = 12
_UNIT = re.compile(
    r"[(\[][^\"'()\[\]]{1,24}[)\]]"
    r"|(in )?(1[ ,.]?000 )?([%‰°$€£¥].{0,6}|[kcm]?[gml][²³23]?|EUR|USD|GBP|CHF|\w{1,4}/\w{1,3}[²³]?)"
)
_RULE = re.compile(r":?[-=]{3,}:?")  # as below the header of a Markdown table
_YEAR = re.compile(r"(1[7-9]|20)\d\d( ?[*†‡]+| ?[(\[]?[a-z][)\]]?)?")  # with any mark of a footnote


@dataclass(frozen=True, slots=True)
class Head:
    """The top of a table, as indices into the sample. Rows between the header and the first example hold units."""

    header: range  # Without a header, it is empty and begins at the first example.
    first_example: int
    is_certain: bool = True  # Whether the choice between a header and an example is.


def find_head(rows: Sequence[Row], expected_names: Collection[str] = (), is_text: bool = False) -> Head:
    """Find the top of the table. `expected_names` lists the column names that the caller looks for."""
    sample = _Sample(rows, pattern_of(rows), frozenset(keys_of(expected_names)))
    start = 0 if sample.begins_cleanly() else sample.first_wide_row()
    is_header, is_certain = sample.is_header(start)
    if is_header:
        if is_text:
            sample = replace(sample, pattern=sample.pattern.for_texts(rows[start][1], rows, expected_names))
        return sample.head_around(start, is_certain)
    while start and sample.is_example_with_gaps(start - 1):
        start -= 1
    if start and sample.is_narrow_header(start - 1):
        return Head(range(start - 1, start), start)
    return Head(range(start, start), start, is_certain)


def joined_names(header_rows: Sequence[Sequence[str]]) -> list[str]:
    """Join the rows of a header, column by column.

    A merged cell is saved in its first column only, so it also counts for the named columns to its right.
    """
    names = [name.strip() for name in header_rows[-1]]
    for cells in reversed(header_rows[:-1]):
        group = ""
        lower_names = names
        names = []
        for upper, lower in zip_longest(map(str.strip, cells), lower_names, fillvalue=""):
            group = upper or (group if lower else "")
            names.append(lower if group == lower else f"{group} {lower}".strip())
            group = group if lower else ""
    return names


@dataclass(frozen=True, slots=True)
class _Sample:
    rows: Sequence[Row]
    pattern: Pattern
    expected_keys: frozenset[str]

    def begins_cleanly(self) -> bool:
        """Return whether the first row fills each column but an index, and rows that fit follow it directly."""
        rows = self.rows[:_ROWS_ABOVE_MAX]
        places = {place for _, cells, _ in rows for place in filled_places(cells)}
        named_places = set(filled_places(rows[0][1]))
        if not named_places >= places - {0} or any(follows_blank(*pair) for pair in pairwise(rows)):
            return False
        has_comments = is_comment(rows[0][1][0]) and any(len(cells) != len(rows[0][1]) for _, cells, _ in rows)
        return not has_comments and not any(self.pattern.count(cells)[1] for _, cells, _ in rows[1:])

    def first_wide_row(self) -> int:
        """Return the header, or the first full example of a table that has none."""
        wide = [index for index in range(len(self.rows))[:_ROWS_ABOVE_MAX] if self.pattern.is_wide(self._cells(index))]
        start, *others = [index for index in wide if not self._is_remark(index)] or [0]
        for index in others:
            if self._is_better_header(index, start):
                start = index
        return start

    def is_header(self, index: int) -> tuple[bool, bool]:
        """Return whether a table's first row is its header, and whether that is certain."""
        cells = self._cells(index)
        values = [place for place in filled_places(cells) if is_value(cells[place])]
        words = [place for place, cell in enumerate(cells) if _is_name(cell)]
        new_words = [place for place in words if not self._recurs(index, place)]
        if self._has_expected_name(index) or not self.pattern.values.isdisjoint(new_words):
            return True, True
        if not values:  # A column "smoker" may hold "smoker", but no header repeats such a name or has messages.
            has_message = any(len(cells[place].split()) > NAME_WORDS_MAX for place in new_words)
            is_like_examples = 2 * len(new_words) < len(words) + has_message and len(words) > 1
            is_example = is_like_examples and (has_message or len({cells[place] for place in words}) < len(words))
            return not is_example, not is_like_examples
        if any(kind_of(cells[place]) == "date" and place in self.pattern.numbers for place in values):
            return True, True
        if self._has_years(index) and len(new_words) == len(words):
            return True, not words or len(values) > 2
        if len(new_words) < len(words):
            return False, True
        numbers = [float(cells[place].replace(",", ".")) for place in values if is_plain_number(cells[place])]
        if len(numbers) < len(values):
            is_header = self.pattern.values.isdisjoint(values)
            return is_header, True
        if not words:  # pandas calls the columns of an array 0, 1, 2.
            has_fractions = any(not cell.lstrip("-").isdecimal() for row in self.rows[index + 1 :] for cell in row[1])
            is_counted = cells == list(map(str, range(len(cells))))
            is_header = is_counted and len(numbers) > (1 if has_fractions else 5)
            return is_header, not is_header
        # Columns may be named by ages, doses or wavelengths, which stand in order behind the name of the labels.
        are_whole = all(cells[place].isdecimal() for place in values)
        are_names = (are_whole or len(numbers) > 2) and all(left < right for left, right in pairwise(numbers))
        is_code = any(self._is_code(index, place) for place in words)
        return are_names and words[0] < values[0] and not is_code, is_code

    def is_example_with_gaps(self, index: int) -> bool:
        """Return whether a row directly above the full rows is one of them."""
        values, words = self.pattern.count(self._cells(index))
        return values > 0 and not words and not self._precedes_blank(index)

    def is_narrow_header(self, index: int) -> bool:
        """Return whether a row directly above the examples names some of their columns, and is no title."""
        places = filled_places(self._cells(index))
        is_apart = self._precedes_blank(index) or self._is_labelled(index)
        return not is_apart and (len(places) > 1 or places[0] > filled_places(self._cells(index + 1))[0])

    def head_around(self, index: int, is_certain: bool) -> Head:
        """Add to a header the rows that complete its names, and find the rows of units below it."""
        top = bottom = index
        while top and index - top < _EXTRA_HEADER_ROWS_MAX and self._may_name_groups(top - 1):
            top -= 1
        while bottom - index < _EXTRA_HEADER_ROWS_MAX and self._may_complete_names(bottom + 1):
            bottom += 1
        used_places = {place for _, cells, _ in self.rows[bottom + 1 :] for place in filled_places(cells)}

        def unnamed_count(header: range) -> int:
            names = joined_names([self._cells(row) for row in header])
            return len(used_places) - len({cell_at(names, place) for place in used_places} - {""})

        headers = [range(first, end + 1) for first in range(top, index + 1) for end in range(index, bottom + 1)]
        header = min(headers, key=lambda header: (unnamed_count(header), len(header)))
        return Head(header, self._descriptions_end(header), is_certain)

    def _is_better_header(self, index: int, start: int) -> bool:
        """Return whether a row is the header, so that the rows from `start` up to it only describe the table."""
        if not self._has_names(index) or keys_of(self._cells(index)) == keys_of(self._cells(start)):
            return False
        if self._has_expected_name(start) and (self._fill(start) >= self.pattern.fill or not self.pattern.values):
            return False
        above = range(start, index)
        is_fuller = self._fill(index) > max(map(self._fill, above))
        are_labelled = all(map(self._is_labelled, above))
        is_apart = are_labelled or (self._precedes_blank(index - 1) and not is_double_spaced(self.rows[index - 1 :]))
        if not self.pattern.values:
            if self._has_expected_name(index):
                return is_fuller or (is_apart and len(self.rows) - index > len(above))
            return is_fuller and (is_apart or any(is_value(cell) for row in above for cell in self._cells(row)))
        counts = (self.pattern.count(self._cells(row)) for row in above if self._fill(row) >= self.pattern.fill)
        has_begun = sum(values > 0 and not words for values, words in counts) > (self.pattern.fill < 3)
        is_full = self._fill(index) >= self.pattern.fill and index + 1 < len(self.rows)
        return is_fuller or (is_apart and is_full and (are_labelled or not has_begun))

    def _has_names(self, index: int) -> bool:
        """Return whether a row looks like a header in itself."""
        cells = self._cells(index)
        places = filled_places(cells)
        if all(cells[place][0] in "([" and _UNIT.fullmatch(cells[place]) for place in places[1:] or places):
            return False
        values, words = self.pattern.count(cells)
        if values:
            return values > 1 and self._has_years(index)
        if self.pattern.values:
            return 2 * words > len(self.pattern.values) and not self._has_known_word(index)
        return all(_is_name(cells[place]) and not self._recurs(index, place) for place in places)

    def _has_years(self, index: int) -> bool:
        """Return whether the values of a row are years, above columns that do not hold years."""
        cells = self._cells(index)
        places = [place for place in filled_places(cells) if is_value(cells[place])]
        if not places or not all(_YEAR.fullmatch(cells[place]) for place in places):
            return False
        below = [cell for place in places for cell in self._below(index, place) if cell]
        return 2 * sum(_YEAR.fullmatch(cell) is not None for cell in below) <= len(below)

    def _may_name_groups(self, index: int) -> bool:
        if self._precedes_blank(index) or self._is_labelled(index):
            return False
        return filled_places(self._cells(index))[-1] > min(self.pattern.labels | self.pattern.values, default=0)

    def _may_complete_names(self, index: int) -> bool:
        if index + 1 >= len(self.rows):
            return False
        has_years = self._fill(index) > 1 and self._lacks_labels(index) and self._has_years(index)
        return has_years or self._has_units(index)

    def _descriptions_end(self, header: range) -> int:
        """Return the end of the rows below the header that give each column's unit, code or source."""
        start = end = header.stop
        if len(self.rows) - start <= SHORT_TABLE_ROWS:
            return start
        header_keys = keys_of(self._cells(header[-1]))
        misfit_count = 0
        for index in range(start, min(start + _DESCRIPTIONS_MAX, len(self.rows) - 1)):
            values, words = self.pattern.count(self._cells(index))
            if keys_of(self._cells(index)) == header_keys or self._has_known_word(index):
                break
            misfit_count += words > 0
            is_in_block = misfit_count > 1 and (index == end or (words and 3 * misfit_count >= 2 * (index + 1 - start)))
            if (index == end and self._has_units(index)) or (is_in_block and not values):
                end = index + 1
            elif not misfit_count:
                break
        return end

    def _has_units(self, index: int) -> bool:
        """Return whether a row draws a line, or has words and no values where the examples have values."""
        cells = self._cells(index)
        if all(map(_RULE.fullmatch, filter(None, cells))) and self._fill(index) >= self.pattern.fill > 1:
            return True
        values, words = self.pattern.count(cells)
        if values or not words or self._has_known_word(index):
            return False
        if any(_UNIT.fullmatch(cells[place]) for place in filled_places(cells) if place in self.pattern.values):
            return True
        is_heading = filled_places(cells) == filled_places(self._cells(index - 1))[:1]
        has_quantities = any(cell[:1].isdigit() for cell in cells)  # such as 2M or 65+
        return not (is_heading or has_quantities) and (
            self._lacks_labels(index) or words == len(self.pattern.values) > 1
        )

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

    def _is_code(self, index: int, place: int) -> bool:
        """Return whether a cell differs from the one below it only in its digits."""
        shapes = {re.sub(r"\d+", "0", cell_at(cells, place)) for _, cells, _ in self.rows[index : index + 2]}
        return len(shapes) == 1 and "0" in shapes.pop()

    def _lacks_labels(self, index: int) -> bool:
        return bool(self.pattern.labels) and self.pattern.labels.isdisjoint(filled_places(self.rows[index][1]))

    def _has_expected_name(self, index: int) -> bool:
        return not self.expected_keys.isdisjoint(keys_of(self.rows[index][1]))

    def _has_known_word(self, index: int) -> bool:
        """Return whether a word among values recurs in an example, which makes it a category."""
        cells = self._cells(index)
        places = [place for place in self.pattern.values if kind_of(cell_at(cells, place)) == "word"]
        return any(self._recurs(index, place) for place in places)

    def _recurs(self, index: int, place: int) -> bool:
        """Return whether a cell's text is found below it, other than in a repetition of the top of the table."""
        cells = self.rows[index][1]
        matches = (other for _, other, _ in self.rows[index + 1 :] if cell_at(other, place) == cell_at(cells, place))
        return any(keys_of(other) != keys_of(cells) for other in matches)

    def _precedes_blank(self, index: int) -> bool:
        return follows_blank(self.rows[index], self.rows[index + 1])

    def _below(self, index: int, place: int) -> list[str]:
        return [cell_at(cells, place) for _, cells, _ in self.rows[index + 1 :]]

    def _cells(self, index: int) -> list[str]:
        return [cell.strip() for cell in self.rows[index][1]]

    def _fill(self, index: int) -> int:
        return len(filled_places(self.rows[index][1]))


def _is_name(cell: str) -> bool:
    """Return whether a cell can be a column's name. Among numbers, "x" would be a gap."""
    return kind_of(cell) == "word" or (cell.isalpha() and kind_of(cell) == "gap" and not is_missing_number(cell))
