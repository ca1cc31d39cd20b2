"""Checks that the texts of a table's column are class names, and not numbers or misspellings of one another."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Mapping
from unicodedata import normalize

from ...protocol.errors import LocalError
from ..datasets.cell_values import is_missing_number
from ..datasets.date_columns import are_dates
from ..datasets.notes import summarize_names
from ..datasets.number_formats import FileEvidence, NumberEvidence, NumberReading
from .values import LEAVE_OUT

PLAIN_NUMBER = re.compile(r"[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?", re.IGNORECASE)
_QUANTITY = re.compile(
    r"""(?!\d+(st|nd|rd|th)$)
    ([<>≤≥~≈±]=?|about|approx\.?|ca\.?|usd|eur|gbp|chf)?\s*[-+−(]?\s*[$€£¥₹]?\s*[-−]?
    (\d[\d.,'’\s]*|[.,]\d+)(e[-+]?\d+)?
    ([-+*)%$€£¥₹"]|[°µ]?[^\W\d_]{0,12}[23]?(/[^\W\d_]{1,6}[23]?)?\.?)\)?""",
    re.IGNORECASE | re.VERBOSE,
)
"""Matches formatted numbers such as 1,234.5, 12 %, (30), <0.5, 9 kg or 3+. Ordinals count as names."""
_QUANTITY_MAX_CHARS = 40
_INITIALS = frozenset("YyNnTtFfMm")  # Of yes, no, true, false, female and male. Other letters may differ by case.
_SPELLINGS_SHOWN = 6
Locator = Callable[[str], str]  # from a text to the first line or row that has it


NumberColumn = tuple[NumberEvidence, Collection[str], FileEvidence]  # The texts are some of its distinct cells.


class UnreadableNumbers(LocalError):
    """A table has columns of numbers that cannot be read. The message is about the first of them."""

    def __init__(
        self, message: str, *, field: str = "", fix: str = "", problems: Mapping[str, str] | None = None
    ) -> None:
        super().__init__(message, field=field, fix=fix)
        self.problems = dict(problems or {})  # each such column's message and fix


def is_quantity(text: str) -> bool:
    """Return whether a text is a number, possibly with a unit, a bound or separators."""
    return len(text) <= _QUANTITY_MAX_CHARS and _QUANTITY.fullmatch(text.strip()) is not None


def are_quantities(texts: Collection[str]) -> bool:
    """Return whether at least half of the distinct texts are numbers, which as classes would sort as 10, 100, 9."""
    values = [text for text in texts if not is_missing_number(text)]
    quantities = [text for text in values if is_quantity(text)]
    if not 2 * len(quantities) >= len(values) > 0:
        return False
    return any(map(PLAIN_NUMBER.fullmatch, quantities)) or not are_dates(quantities)  # 04.03.2024 looks like a number.


def read_as_numbers(columns: Mapping[str, NumberColumn]) -> dict[str, NumberReading]:
    """Return how a table's columns that are mostly numbers are read. Raises UnreadableNumbers."""
    readings = {}
    errors = {}
    for name, column in columns.items():
        try:
            readings[name] = _number_reading(name, *column)
        except LocalError as error:
            if error.field != column[2].source:  # The fault lies in an option, and not in the column.
                raise
            errors[name] = error
    if not errors:
        return readings
    first = next(iter(errors.values()))
    problems = {name: f"{error.message} (fix: {error.fix})" for name, error in errors.items()}
    is_needed = any(file.follows_training for _, _, file in columns.values())
    fix = first.fix if is_needed else f"{first.fix}; or {LEAVE_OUT}"
    raise UnreadableNumbers(first.message, field=first.field, fix=fix, problems=problems)


def _number_reading(name: str, evidence: NumberEvidence, texts: Collection[str], file: FileEvidence) -> NumberReading:
    cell = evidence.first_text
    was_abbreviated = file.trained_format is not None and file.trained_format.is_abbreviated
    if cell is None and not (evidence.has_abbreviated_numbers or was_abbreviated):
        cell = evidence.first_abbreviation
    if cell is None and {text.lower() for text in texts} == {"1", "x", "2"}:  # the results of matches
        cell = next(iter(evidence.gaps.values()))
    if cell is None:
        return evidence.decide(name, file)
    fix = f"write it like 1234.5; or, if the column holds class names, give categorical=[{name!r}] (--categorical)"
    message = f"column {name!r} has numbers, but {cell.text[:40]!r} in {file.locate(cell)}"
    raise LocalError(message, field=file.source, fix=fix)


def spelling_note(name: str, texts: Collection[str], locate: Locator) -> list[str]:
    """Return a note that names the classes which differ only in case, width, spacing or surrounding punctuation.

    Such classes are not merged, because programs rely on the class numbers.
    """
    are_initials = all(text.strip() in _INITIALS or is_missing_number(text) for text in texts)
    spellings_by_key = dict[str, list[str]]()
    for text in texts:
        visible = "".join(filter(str.isprintable, " ".join(normalize("NFKC", text).casefold().split())))
        key = visible.strip(" .,;:!'\"")
        if len(key) > 1 or (key and are_initials):
            spellings_by_key.setdefault(key, []).append(text)
    groups = [spellings for spellings in spellings_by_key.values() if len(spellings) > 1]
    if not groups:
        return []
    pair = groups[0][:2]
    places = " and ".join(f"{text[:40]!r} ({locate(text)})" for text in pair)
    others = [repr(text[:40]) for spellings in groups for text in spellings][len(pair) :]
    likewise = f", and likewise {summarize_names(others, _SPELLINGS_SHOWN)}" if others else ""
    fix = "spell them alike if they are one (auto_preprocess merges those of a target that differ only in case)"
    return [f"column {name!r} has {places}, which become two classes{likewise}; {fix}"]
