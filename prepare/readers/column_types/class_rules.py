"""Chooses between numbers and classes for a column.

A column without numbers holds classes. One with numbers does so in three cases:

- Its numbers are codes: `00417`, `1E5`, or integers that are too long for int64.
- It has a few values that recur, and labels are among them: `1, 2, 2b`, `0, 1, 2, 3+`, or ticked options.
- Its texts are too many to be mistakes.

Any other text among numbers is refused by `number_rules`, because a typo must not turn quantities into classes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any
from unicodedata import normalize

from ....executor.data.tensors import Array
from ....executor.limits import CLASS_NAME_MAX_CHARS, CLASSES_MAX
from ...datasets.cell_numbers import is_flag, number_kind
from ...datasets.cell_values import is_gap_marker, is_missing_number
from ...datasets.date_columns import are_dates
from ...datasets.notes import summarize_names
from .evidence import ColumnEvidence
from .kernels import DistinctCells
from .number_rules import NumberRules

RECURRING_VALUES_MAX = 25  # Enough for the chromosomes 1 to 22, X, Y and MT.
_MISTAKES_MAX = 10  # The distinct texts among numbers that may be mistakes, however often they occur.
_NUMBERS_PER_MISTAKE = 10
_INITIALS = frozenset("YyNnTtFfMm")  # Of yes, no, true, false, female and male. Other letters may differ by case.
_SPELLINGS_SHOWN = 6


@dataclass(slots=True)
class ColumnValues:
    """Collects the distinct values of a column, until they exceed a limit or one is too long for a class name."""

    limit: int
    counts: Counter[str] = field(default_factory=Counter)
    first_lines: dict[str, int] = field(default_factory=dict)
    example: str | None = None  # All that is kept once a limit is exceeded.

    def observe(self, cells: Any, lines: Array) -> None:
        """Add an Arrow array of cells."""
        distinct = DistinctCells(cells[: 20 * self.limit])  # This spares a column of numbers the work.
        if len(distinct.texts) <= self.limit and len(cells) > 20 * self.limit:
            distinct = DistinctCells(cells)
        known_count = len(self.counts)
        self.counts.update(dict(distinct.counted()))
        if len(self.counts) == known_count:
            return
        for text, line in zip(distinct.texts, lines[distinct.first_rows()].tolist(), strict=True):
            self.first_lines.setdefault(text, line)
        longest_text = max(distinct.texts, key=len)
        if len(self.counts) > self.limit or len(longest_text) > CLASS_NAME_MAX_CHARS:
            self.example = longest_text
            self.counts.clear()
            self.first_lines.clear()

    @property
    def is_complete(self) -> bool:
        return self.example is None


def values_limit(rules: NumberRules) -> int:
    """Return how many distinct values a column may have as classes, which is 0 if it surely holds numbers."""
    evidence = rules.evidence
    if are_codes(evidence) or _are_texts(evidence) or not _are_mostly_numbers(evidence):
        return CLASSES_MAX
    has_letters = any(is_flag(kind.unit) or kind.may_be_name for kind in evidence.numbers)
    has_labels = evidence.first_misfit or rules.unit_clash() or has_letters or _label_gaps(evidence)
    may_be_ticks = evidence.decimal_marks == {","} and evidence.first(lambda kind: kind.digit_count == 1)
    return RECURRING_VALUES_MAX if has_labels or may_be_ticks or _are_grades(evidence) else 0


def holds_classes(evidence: ColumnEvidence, values: ColumnValues) -> bool:
    """Return whether a column holds classes, given its distinct values up to `values_limit`."""
    if _are_texts(evidence):
        return True
    if not values.is_complete:
        if are_codes(evidence):
            return not _differ_as_integers(evidence)
        return evidence.text_count > evidence.number_count
    counts = {text: count for text, count in values.counts.items() if not is_missing_number(text)}
    if are_codes(evidence) or _are_recurring_labels(evidence, counts):
        return True
    if _are_mostly_numbers(evidence):
        return False
    text_count = sum(not number_kind(text) and not is_gap_marker(text) for text in counts)
    return text_count > min(len(counts) - text_count, _MISTAKES_MAX)


def are_codes(evidence: ColumnEvidence) -> bool:
    """Return whether a column's numbers are written as nobody writes quantities."""
    kinds = evidence.numbers
    if kinds and all(kind.is_well for kind in kinds):
        return True
    if evidence.exceeds_int64:
        return all(kind.digit_count and not kind.unit for kind in kinds)
    return all(kind.is_digits for kind in kinds) and evidence.padded_count > evidence.text_count


def _differ_as_integers(evidence: ColumnEvidence) -> bool:
    """Return whether different codes would be different integers, which 007 and 7 would not."""
    width = max((kind.digit_count for kind in evidence.numbers if kind.is_padded), default=0)
    is_exact = not (evidence.exceeds_int64 or evidence.gaps or evidence.first_text)
    return is_exact and all(0 < width <= kind.digit_count for kind in evidence.numbers)


def _are_texts(evidence: ColumnEvidence) -> bool:
    """Return whether a column has no numbers, or only what looks like them: `FR 1`, `R10.12` or `3 PM`."""
    kinds = evidence.numbers
    if not kinds:
        return evidence.first_text is not None or not all(map(is_missing_number, evidence.gaps))
    if evidence.is_surely_text or all(
        kind.may_be_name and (len(kind.unit) == 1 or kind.digit_count <= 2) for kind in kinds
    ):
        return True
    return all(kind.unit.isalpha() for kind in kinds) and are_dates([cell.text for cell in kinds.values()])


def _are_mostly_numbers(evidence: ColumnEvidence) -> bool:
    return _NUMBERS_PER_MISTAKE * evidence.text_count <= evidence.number_count


def _label_gaps(evidence: ColumnEvidence) -> list[str]:
    """Return the markers of gaps that may be categories: words such as "X" and "unknown" among small integers."""
    if not all(kind.is_digits and kind.digit_count <= 2 for kind in evidence.numbers):
        return []
    return [gap for gap in evidence.gaps if gap.strip().isalpha() and not is_missing_number(gap)]


def _are_recurring_labels(evidence: ColumnEvidence, counts: dict[str, int]) -> bool:
    """Return whether a few values occur twice each on average, and one is a label. A single one may be a typo."""
    if len(counts) > RECURRING_VALUES_MAX or sum(counts.values()) < 2 * len(counts):
        return False
    if _label_gaps(evidence) or _are_grades(evidence) or _are_ticked_options(counts):
        return True
    return any(count > 1 and _is_label(text) for text, count in counts.items())


def _are_ticked_options(texts: Collection[str]) -> bool:
    """Return whether cells such as `1,3` list, in rising order, options that also occur alone. Halves are numbers."""
    pairs = [text.split(",") for text in texts if "," in text]
    are_options = all(pair == sorted(set(pair)) and all(option in texts for option in pair) for pair in pairs)
    return are_options and any(pair[-1] != "5" for pair in pairs)


def _are_grades(evidence: ColumnEvidence) -> bool:
    """Return whether a column has single digits, and some like `2-`. Accounts write a minus so after larger amounts."""
    has_minus = any(cell.text.endswith("-") for cell in evidence.numbers.values())
    return has_minus and all(kind.digit_count == 1 and not kind.unit for kind in evidence.numbers)


def _is_label(text: str) -> bool:
    if (kind := number_kind(text)) is None:
        return not is_gap_marker(text)
    return kind.may_be_name or (bool(kind.unit or kind.is_abbreviated) and not kind.is_amount)


def spelling_note(name: str, first_lines: dict[str, int], place_word: str) -> list[str]:
    """Return a note that names the classes which differ only in case, width, spacing or surrounding punctuation.

    Such classes are not merged, because programs rely on the class numbers.
    """
    are_initials = all(text.strip() in _INITIALS or is_missing_number(text) for text in first_lines)
    spellings_by_key = dict[str, list[str]]()
    for text in first_lines:
        visible = "".join(filter(str.isprintable, " ".join(normalize("NFKC", text).casefold().split())))
        key = visible.strip(" .,;:!'\"")
        if len(key) > 1 or (key and are_initials):
            spellings_by_key.setdefault(key, []).append(text)
    groups = [spellings for spellings in spellings_by_key.values() if len(spellings) > 1]
    if not groups:
        return []
    pair = groups[0][:2]
    places = " and ".join(f"{text[:40]!r} ({place_word} {first_lines[text]})" for text in pair)
    others = [repr(text[:40]) for spellings in groups for text in spellings][len(pair) :]
    likewise = f", and likewise {summarize_names(others, _SPELLINGS_SHOWN)}" if others else ""
    fix = "spell them alike if they are one (auto_preprocess merges those of a target that differ only in case)"
    return [f"column {name!r} has {places}, which become two classes{likewise}; {fix}"]
