"""Separates a table's examples from the rows between and below them, in one pass with bounded memory.

Rows are handled in batches. A few set operations find the rows of a batch that stand out, and only those are examined.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from operator import itemgetter

from ..datasets.class_checks import header_key
from ..datasets.table_columns import is_read_for_prediction
from .file_options import SPACES, WIDE_SPACES
from .layout import Layout
from .layout_cells import (
    Row,
    cell_at,
    filled_places,
    follows_blank,
    is_comment,
    is_double_spaced,
    is_value,
    kind_of,
    may_repeat,
)
from .layout_notes import Findings, Reason
from .layout_totals import Totals, is_bare_label, label_of, labels_among

_BATCH_CELLS = 4_096
_BATCH_ROWS_MIN = 64  # A footer of this many rows is always found whole.
_SEARCHED_COLUMNS = 3
_SUMMARY_ROWS_MAX = 4
_MISSES_MAX = 200  # After this many rows in turn that were no totals, only the last rows are compared with the sums.
_FOOTNOTE = re.compile(
    r"[*†‡©¹²³※]|_{3}|-{3}|={3}|\(?[\da-z]\)\s|\[\d\]|\(\d+ rows?( affected)?\)"
    r"|(sources?|notes?|quellen?|stand|hinweis|anmerkung|fuente|fonte|nota|bron|zdroj|źródło|källa|kilde|источник"
    r"|примечание|注|资料来源|資料|出典)\s?[:\N{FULLWIDTH COLON}]",
    re.IGNORECASE,
)


class Body:
    """Filters the rows below a header, and records what it leaves out in `findings`."""

    def __init__(
        self, layout: Layout, findings: Findings, is_text: bool, is_repeated: Callable[[int, int], bool]
    ) -> None:
        self._layout = layout
        self._pattern = layout.pattern
        self._keeps = layout.keeping.keeps
        self._findings = findings
        self._is_text = is_text
        self._is_repeated = is_repeated
        self._totals = Totals(layout.pattern, is_repeated)
        self._misses = 0
        self._kept_labels = set[str]()  # The texts that look like the labels of totals, but are those of examples.
        self._first_place = layout.places[0]
        self._is_first_batch = True
        self._top_cells = {header_key(cell_at(cells, self._first_place)) for cells in layout.top_rows}
        self._top_keys = {_keys(cells) for cells in layout.top_rows}

    def batches(self, rows: Iterator[Row]) -> Iterator[list[Row]]:
        """Yield the examples. Those that fit the table have `layout.width` cells, and the caller refuses the others."""
        size = _BATCH_ROWS_MIN if self._is_text else max(_BATCH_ROWS_MIN, min(160, _BATCH_CELLS // self._layout.width))
        if self._layout.options.rows:
            yield from self._chosen_batches(rows, size)
            return
        batch = list(islice(rows, size))
        while len(following := list(islice(rows, size))) == size:
            yield self._examples(self._without_leading_total(batch))
            batch = following
        yield self._last_examples(batch + following)

    def _chosen_batches(self, rows: Iterator[Row], size: int) -> Iterator[list[Row]]:
        while batch := list(islice(rows, size)):
            yield [self._fitted(row) for row in batch if any(row[0] in lines for lines in self._layout.options.rows)]

    def _examples(self, rows: list[Row]) -> list[Row]:
        examples = list[Row]()
        position = 0
        for index in (*self._conspicuous(rows), len(rows)):
            examples += rows[position:index]
            self._totals.add(rows[position:index])
            position = index + 1
            if index < len(rows) and (row := self._example(rows[index])):
                examples.append(row)
        return examples

    def _last_examples(self, rows: list[Row]) -> list[Row]:
        end = self._footer_start(rows)
        body = self._without_leading_total(rows[:end])
        last = max(0, len(body) - 1)
        while last and len(body) - last < _SUMMARY_ROWS_MAX and is_bare_label(label_of(body[last - 1][1])):
            last -= 1
        examples = self._examples(body[:last])
        examples += filter(None, (self._example(row, is_last=True) for row in body[last:]))
        for row in rows[end:]:
            self._findings.add("totals" if self._pattern.numbers and label_of(row[1]) else "below", row)
        return examples

    def _conspicuous(self, rows: Sequence[Row]) -> list[int]:
        """Return the indices of the rows that may be something other than examples."""
        records = list(map(itemgetter(1), rows))
        width = self._layout.width
        indices = set[int]()
        if set(map(len, records)) != {width}:
            indices.update(index for index, cells in enumerate(records) if len(cells) != width)
            records = [cells if len(cells) >= width else cells + [""] * (width - len(cells)) for cells in records]
        seeks_totals = bool(self._pattern.numbers) and self._misses < _MISSES_MAX
        for place in self._layout.places[: _SEARCHED_COLUMNS if seeks_totals else 1]:
            is_first = place == self._first_place
            if place in self._pattern.numbers and not is_first:
                continue
            column = list(map(itemgetter(place), records))
            texts = set(column)
            signs = set[str]()
            if is_first and place in self._pattern.values:
                has_words = re.search(r"[^\W\deE]{2}", "\n".join(texts))
                signs = {text for text in texts if kind_of(text) == "word"} if has_words else signs
            elif seeks_totals:
                signs = labels_among(texts)
            if seeks_totals and (is_first or place in self._pattern.labels):
                signs |= texts & {""}
            if is_first and may_repeat(self._top_cells, texts):
                signs |= {text for text in texts if header_key(text) in self._top_cells}
            if signs:
                indices.update(index for index, text in enumerate(column) if text in signs)
        return sorted(indices)

    def _example(self, row: Row, *, is_last: bool = False) -> Row | None:
        """Return a row with the table's width if it is an example."""
        cells = row[1]
        label = label_of(cells)
        ends_table = is_last and label not in self._kept_labels
        reason: Reason | None = None
        if _keys(cells) in self._top_keys and len(self._layout.places) > 1:
            reason = "repeated"
        elif self._keeps(cells):
            reason = None
        elif self._is_heading(cells):
            reason = "between"
        elif is_last or (self._misses < _MISSES_MAX and self._may_be_total(cells)):
            reason = "totals" if self._totals.is_total(cells[: self._layout.width], is_last=ends_table) else None
            self._misses = 0 if reason else self._misses + 1
        if reason:
            self._findings.add(reason, row)
            self._totals.begin_group()
            return None
        if is_bare_label(label) and self._misses < _MISSES_MAX:
            self._kept_labels.add(label)
        if ends_table and self._pattern.numbers and is_bare_label(label) and not is_read_for_prediction():
            self._findings.add("doubtful", row)
        self._totals.add([row])
        return self._fitted(row, is_last=is_last)

    def _may_be_total(self, cells: Sequence[str]) -> bool:
        places = (self._first_place, *self._pattern.labels)
        return bool(self._pattern.numbers) and (bool(label_of(cells)) or not all(cell_at(cells, at) for at in places))

    def _without_leading_total(self, rows: list[Row]) -> list[Row]:
        """Leave out a table's first row if it sums up those below it, as in the tables of statistical offices."""
        is_top, self._is_first_batch = self._is_first_batch, False
        if not is_top or len(rows) < 3 or not self._pattern.numbers or self._keeps(rows[0][1]):
            return rows
        label = label_of(rows[0][1])
        is_category = bool(label) and any(label in map(str.strip, row[1]) for row in rows[1:])
        if is_category or (not label and len(self._pattern.numbers) < 2):
            return rows
        totals = Totals(self._pattern, self._is_repeated)
        totals.add([row for row in rows[1:] if not label_of(row[1])])
        is_total = totals.is_total(rows[0][1])
        if is_total or is_bare_label(label):
            self._findings.add("totals" if is_total else "doubtful", rows[0])
        return rows[1:] if is_total else rows

    def _is_heading(self, cells: Sequence[str]) -> bool:
        """Return whether a row is a comment or a section's heading, and cannot be an example with gaps."""
        if len(cells) < self._layout.width and len(self._layout.places) > 1 and is_comment(cells[0]):
            return not self._is_text or len(cells) == 1
        places = filled_places(cells)
        if (
            self._is_text
            or len(places) > 1
            or len(self._layout.places) < 3
            or self._pattern.kind_at(cells, places[0]) != "word"
        ):
            return False
        is_among_values = places[0] == self._first_place and places[0] in self._pattern.values
        return is_among_values or (len(cells) == 1 and not self._layout.is_workbook)

    def _footer_start(self, rows: Sequence[Row]) -> int:
        """Return the index from which the last rows are notes or another table."""
        counts_blanks = not is_double_spaced(rows)
        apart = {
            index for index in range(1, len(rows)) if counts_blanks and follows_blank(*rows[index - 1 : index + 1])
        }
        end = next((index for index in sorted(apart) if self._heads_another_table(rows[index][1])), len(rows))
        start = end
        while start and self._is_unusual(rows[start - 1][1]) and not self._has_known_cells(rows, start - 1):
            start -= 1
        sparse_count = sum(len(filled_places(cells)) == 1 for _, cells, _ in rows[:start])
        has_sparse_rows = len(self._layout.places) > 1 and sparse_count > start / 10
        for index in range(max(start, self._is_first_batch), end):
            is_apart = index in apart or bool(
                index and self._pattern.numbers and is_bare_label(label_of(rows[index - 1][1]))
            )
            if self._opens_footer(rows[index][1], is_apart, has_sparse_rows):
                return index
        return end

    def _has_known_cells(self, rows: Sequence[Row], index: int) -> bool:
        """Return whether a row has the table's width and only categories of the examples above it."""
        cells = rows[index][1]
        if len(cells) != self._layout.width or self._pattern.count(cells)[1]:
            return False
        examples = [other for _, other, _ in rows[:index] if self._pattern.is_wide(other)]
        return all(
            any(cell_at(other, place) == cells[place].strip() for other in examples) for place in filled_places(cells)
        )

    def _heads_another_table(self, cells: Sequence[str]) -> bool:
        values, words = self._pattern.count(cells)
        has_names = words > 1 and not values and not any(map(is_value, cells))
        return has_names and _keys(cells) not in self._top_keys and not self._keeps(cells)

    def _is_unusual(self, cells: Sequence[str]) -> bool:
        if len(self._layout.places) == 1:
            return cells[0].strip() == "```" and any(top[0].startswith("```") for top in self._layout.top_rows)
        if self._keeps(cells):
            return False
        is_misshapen = len(cells) != self._layout.width and not self._layout.is_workbook
        return is_misshapen or not self._pattern.is_wide(cells) or self._pattern.count(cells)[1] > 0

    def _opens_footer(self, cells: Sequence[str], is_apart: bool, has_sparse_rows: bool) -> bool:
        """Return whether an unusual row near the end is a note, and not an example with gaps or a mistake."""
        texts = [cells[place].strip() for place in filled_places(cells)]
        values, words = self._pattern.count(cells)
        if _FOOTNOTE.match(texts[0]) or (is_comment(texts[0]) and not has_sparse_rows):
            return not values or words > 0
        if (self._is_text and not self._pattern.values) or len(self._layout.places) == 1:
            return is_apart and len(texts) == 1
        if self._is_text and words and not is_apart:
            return False  # It may be the rest of a text with a line break, which the caller refuses.
        if words:
            is_label = (
                self._first_place in self._pattern.values and kind_of(cell_at(cells, self._first_place)) == "word"
            )
            is_sparse = not self._pattern.is_wide(cells) or (is_label and len(texts) < self._pattern.fill)
            return is_sparse or (is_apart and (is_label or not values))
        if values:
            return texts[0].endswith(":")
        is_lone = len(cells) == 1 and not (self._layout.is_workbook or self._is_text) and len(self._layout.places) > 2
        is_sentence = len(cell_at(cells, self._first_place).split()) > 2 * self._layout.label_words_max + 1
        return is_apart or is_lone or (is_sentence and len(texts) == 1 and not has_sparse_rows)

    def _fitted(self, row: Row, *, is_last: bool = False) -> Row:
        """Return a row with the table's width, or unchanged if its cells may be in the wrong columns."""
        line, cells, note = row
        layout = self._layout
        width = layout.width
        if len(cells) > width:
            has_more = any(map(str.strip, cells[width:])) and not layout.options.columns
            if has_more and layout.is_workbook:
                self._findings.add("beside", (line, cells[width:], note))
            return row if has_more and not layout.is_workbook else (line, cells[:width], note)
        if len(cells) <= layout.places[-1] and not layout.is_workbook:
            has_shifted = self._pattern.count(cells)[1] or any(
                kind_of(cell_at(cells, place)) == "number" for place in self._pattern.labels - self._pattern.values
            )
            is_spaced = layout.separator in (SPACES, WIDE_SPACES)  # There, any cell may be the missing one.
            if has_shifted or len(cells) < 2 or ((self._is_text or is_spaced) and not is_last):
                return row
            self._findings.add("short", row)
        return line, cells + [""] * (width - len(cells)), note


def _keys(cells: Sequence[str]) -> tuple[str, ...]:
    return tuple(filter(None, map(header_key, cells)))
