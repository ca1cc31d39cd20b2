"""Guesses which columns of a table are inputs, which one is the target, and why the others are of no use."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence

from ..datasets.cell_values import category_of, is_gap_marker, is_missing_number
from ..datasets.date_columns import are_dates
from ..datasets.notes import summarize_names
from ..datasets.number_formats import NumberEvidence
from ..datasets.preprocessing import CATEGORIES_MAX
from ..readers.labels import PLAIN_NUMBER, is_quantity
from .reports import ColumnRole
from .table_cells import ARRAY_CELL

_CLASS_NAMES = ("label", "labels", "survived", "churn", "diagnosis", "species", "class")
_TARGET_NAMES = ("target", *_CLASS_NAMES, "outcome", "price", "y")
_ID_NAME = re.compile(r"(?i:(.*[ _.])?id|id[ _.].*|index|rownames|unnamed: 0)|.*[a-z]I[dD]")
_SERIAL_NAME = re.compile(
    r"(?i:(.*[\W_])?(n[or°º]|number|code)\.?|.*nummer|(c[oó]digo|codice|c[oó]d|nr|n[°º]|№|код|номер)([\W_].*)?)"
    r"|.*[a-z](N[or]|Number|Code)"
)
"""Matches names such as "Order No." and "Código Venda", which mean an id only above mostly distinct whole numbers."""
_YEAR = re.compile(r"(19|20)\d\d")
_ENDING = re.compile(r"\d([A-Z]+)$")
_DIGITS = re.compile(r"[-+−]?[\d.,'’\s]*\d[.,]?(e[-+]?\d+)?", re.IGNORECASE)
_NUMBERED_CLASSES_MAX = 10
_UNREADABLE_CATEGORIES_MAX = 30  # More values of unreadable numbers are measurements, and no categories.
_RECURRING_SHARE = 0.8
_WORDS_AMONG_NUMBERS_MAX = 3
_CATEGORY_WORDS_MAX = 3  # on average


def guess_roles(cells: Mapping[str, Sequence[str]], unreadable_names: Collection[str] = ()) -> dict[str, ColumnRole]:
    """Return each column's role. The target has a usual name, or holds classes at the table's edge, or is the last.

    `unreadable_names` are columns that the reader refuses as numbers. They hold categories, or are not used.
    """
    values = {name: _values(column) for name, column in cells.items()}
    roles = {name: _input_role(name, column) for name, column in values.items()}
    for name in unreadable_names:
        roles[name] = "category" if _have_few_classes(values[name], _UNREADABLE_CATEGORIES_MAX) else ""
    arrays = [name for name in cells if values[name][:1] == [ARRAY_CELL]]
    names = [name for name in cells if roles[name] and not are_dates(values[name]) and not _are_ids(name, values[name])]
    candidates = [name for word in _TARGET_NAMES for name in cells if name.lower() == word]
    candidates = [name for name in candidates if roles[name] or name not in unreadable_names]
    candidates += [name for name in names[-1:] if _last_word(name) in _TARGET_NAMES]
    candidates += [name for name in names[-1:] if roles[name] == "category" or len(set(values[name])) == 2]
    candidates += [name for name in names[:1] if roles[name] == "category"] + names[-1:]
    if arrays:
        roles = {name: "input" if name == arrays[0] else "" for name in cells}
    for target in candidates[:1]:
        roles[target] = "class" if target in unreadable_names or _are_classes(target, values[target]) else "number"
    return roles


def _last_word(name: str) -> str:
    """Return "price" for SalePrice, sale_price and "Sale price"."""
    return "".join(re.findall(r"[A-Z]?[a-z]+|[A-Z]+", name)[-1:]).lower()


def unused_reason(name: str, cells: Sequence[str]) -> str:
    """Return why a model cannot learn from a column, or "" if it can."""
    values = _values(cells)
    reason = _unused_reason(name, values)
    return "mostly empty" if reason == "identifier" and 2 * len(values) < len(cells) else reason


def look_like_numbers(cells: Sequence[str]) -> bool:
    """Return whether nearly all cells are numbers or gaps, though the reader may still refuse the column."""
    return _are_numbers(_values(cells))


def _are_ids(name: str, values: Sequence[str]) -> bool:
    if name.lower() == "unnamed: 0" and all(map(_YEAR.fullmatch, values)):
        return False
    if _SERIAL_NAME.fullmatch(name) and all(map(str.isdecimal, values)) and 2 * len(set(values)) > len(values):
        return True
    return _ID_NAME.fullmatch(name) is not None


def _unused_reason(name: str, values: Sequence[str]) -> str:
    distinct_count = len(set(values))
    if values[:1] == [ARRAY_CELL]:
        return "images or lists, which must be the only input"
    if distinct_count < 2:
        return "constant" if values else "empty"
    if _are_ids(name, values):
        return "" if _recur(values) else "identifier"
    if _are_numbers(values) or are_dates(values) or _have_few_classes(values, CATEGORIES_MAX):
        return ""
    if sum(len(value.split()) for value in values) > _CATEGORY_WORDS_MAX * len(values):
        return "free text"
    return "identifier" if distinct_count == len(values) else "too many categories"


def mixed_column_notes(cells: Mapping[str, Sequence[str]]) -> list[str]:
    """Name the few words that keep a column of many numbers from being read as numbers."""
    notes = []
    for name, column in cells.items():
        values = _values(column)
        numbers, _ = _numbers_among(values)
        words = [repr(text) for text in dict.fromkeys(values) if text not in numbers and not is_gap_marker(text)]
        has_many_numbers = len(numbers) > _NUMBERED_CLASSES_MAX
        if has_many_numbers and 0 < len(words) <= _WORDS_AMONG_NUMBERS_MAX and not _are_numbers(values):
            problem = f"column {name!r} is not read as numbers, since it also has {summarize_names(words)}"
            notes.append(f"{problem}; if it should be, empty those cells or write a number in them")
    return notes


def _values(cells: Sequence[str]) -> list[str]:
    return [category for category in map(category_of, cells) if category]


def _numbers_among(values: Sequence[str]) -> tuple[set[str], NumberEvidence]:
    """Return the values that are numbers, and the evidence of all that are not plain ones."""
    evidence = NumberEvidence()
    numbers = {value for value in dict.fromkeys(values) if PLAIN_NUMBER.fullmatch(value) or evidence.observe(value, 0)}
    return numbers, evidence


def _are_numbers(values: Sequence[str]) -> bool:
    """Return whether nearly all values are numbers, in any format. The reader reports those that it cannot read."""
    distinct_values = dict.fromkeys(values)
    numbers, evidence = _numbers_among(values)
    if len(distinct_values) <= _NUMBERED_CLASSES_MAX:  # "unknown" and "36 months" are as good as any category.
        texts = [value for value in distinct_values if value not in numbers and not is_missing_number(value)]
        if any(not numbers or not is_gap_marker(text) or any(map(str.isalpha, text)) for text in texts):
            return False
        return evidence.are_amounts or all(map(_DIGITS.fullmatch, numbers))
    displayed_values = [] if any(map(PLAIN_NUMBER.fullmatch, numbers)) else values  # "3 PM" has no unit.
    if not evidence.has_amounts:
        numbers = {number for number in numbers if not number[0].isalpha()}
    texts = [value for value in values if value not in numbers and not is_gap_marker(value)]
    if not are_dates(texts):
        texts = [text for text in texts if not is_quantity(text)]
    are_codes = not evidence.has_abbreviated_numbers and _are_codes(values)
    return len(texts) <= 0.1 * len(values) and not are_codes and not are_dates(displayed_values)


def _recur(values: Sequence[str]) -> bool:
    """Return whether ids name a few things, such as vendors or zones, that later rows will name again."""
    earlier_values = set(values[: len(values) // 2])
    later_values = values[len(values) // 2 :]
    is_few = len(set(values)) <= min(CATEGORIES_MAX, len(values) // 20)
    share = sum(value in earlier_values for value in later_values) / len(later_values)
    return is_few or (share >= _RECURRING_SHARE and 5 * len(set(values)) <= len(values))


def _are_codes(values: Sequence[str]) -> bool:
    """Return whether the values repeat and end in different capital letters, like 12A and 14B, and so have no unit."""
    endings = {match[1] for value in values if (match := _ENDING.search(value))}
    return len(endings) > 1 and _have_few_classes(values, CATEGORIES_MAX)


def _have_few_classes(values: Sequence[str], limit: int) -> bool:
    return len(set(values)) <= min(limit, max(2, len(values) // 2))


def _input_role(name: str, values: Sequence[str]) -> ColumnRole:
    if _unused_reason(name, values):
        return ""
    is_quantity_or_date = not _are_ids(name, values) and (_are_numbers(values) or are_dates(values))
    return "input" if is_quantity_or_date else "category"


def _are_classes(name: str, values: Sequence[str]) -> bool:
    if not _are_numbers(values):
        return ARRAY_CELL not in values
    are_whole = all(value.lstrip("-").isdecimal() for value in values)
    return are_whole and (name.lower() in _CLASS_NAMES or _have_few_classes(values, _NUMBERED_CLASSES_MAX))
