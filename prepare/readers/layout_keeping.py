"""Tells which rows are examples however much they look like units, totals or footnotes.

Those guesses rest on columns of numbers. They mislead where answers are mostly numbers, as with "Symbol for kilogram?"
and "kg", and in a file for predictions, where a needless prediction costs less than a missing one.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from statistics import median

from ..datasets.cell_values import is_gap_marker
from ..datasets.class_checks import header_key
from ..datasets.date_columns import may_be_date
from ..datasets.table_columns import is_read_for_prediction, trained_date_names, trained_formats
from .layout_cells import Pattern, cell_at, is_abbreviation, is_rule, is_value, kind_of

_LABEL_WORDS_MAX = 3  # A column whose cells usually have more words holds sentences.


@dataclass(frozen=True, slots=True)
class Keeping:
    """The rule for the rows that are certainly examples."""

    places: tuple[int, ...]
    holds_texts: bool
    value_places: frozenset[int] | None  # The columns in which a model takes no words, or None outside predictions.
    date_places: frozenset[int] = frozenset()  # Those of them that the model reads as dates, such as "Jan 2025".

    def keeps(self, cells: Sequence[str]) -> bool:
        if self.value_places is not None:
            kinds = {kind_of(cell_at(cells, place)) for place in self.value_places}
            is_readable = all(self._is_readable(cell_at(cells, place), place) for place in self.value_places)
            is_example = is_readable and (len(cells) > self.places[-1] or "number" in kinds)
        else:
            is_example = self.holds_texts and all(cell_at(cells, place) for place in self.places)
        return is_example and not is_rule(cells)

    def _is_readable(self, cell: str, place: int) -> bool:
        if is_value(cell) or is_gap_marker(cell):
            return True
        return may_be_date(cell) if place in self.date_places else is_abbreviation(cell)


def keeping_for(
    places_by_name: dict[str, int],
    pattern: Pattern,
    records: Sequence[Sequence[str]],
    expected_names: Collection[str],
    is_text: bool,
) -> Keeping:
    """Return the rule for a table with these columns and sampled examples."""
    places = tuple(places_by_name.values())
    if not is_text:
        number_places = {place for name, place in places_by_name.items() if name in trained_formats()}
        date_places = frozenset(place for name, place in places_by_name.items() if name in trained_date_names())
        value_places = date_places | (pattern.values - pattern.numbers) | (number_places or pattern.numbers)
        return Keeping(places, False, value_places if is_read_for_prediction() else None, date_places)
    has_expected_name = not set(map(header_key, expected_names)).isdisjoint(map(header_key, places_by_name))
    word_counts = ([len(cell_at(cells, place).split()) for cells in records] or [0] for place in places)
    holds_texts = has_expected_name or any(median(counts) > _LABEL_WORDS_MAX for counts in word_counts)
    return Keeping(places, holds_texts and len(places) > 1, None)
