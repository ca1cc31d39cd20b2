"""Guesses which columns of a table are inputs, which one is the target, and why the others are of no use."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence

from ..datasets.cell_values import category_of, is_missing_number
from ..datasets.class_checks import first_date
from ..datasets.preprocessing import CATEGORIES_MAX
from ..readers.labels import PLAIN_NUMBER, is_quantity
from .reports import ColumnRole
from .table_cells import ARRAY_CELL

_CLASS_NAMES = ("label", "labels", "survived", "churn", "diagnosis", "species", "class")
_TARGET_NAMES = ("target", *_CLASS_NAMES, "outcome", "price", "y")
_ID_NAME = re.compile(r"(?i:(.*[ _.])?id|index|rownames|unnamed: 0)|.*[a-z]I[dD]")
_ENDING = re.compile(r"\d([A-Z]+)$")
_NUMBERED_CLASSES_MAX = 10
_CATEGORY_WORDS_MAX = 3  # on average


def guess_roles(cells: Mapping[str, Sequence[str]]) -> dict[str, ColumnRole]:
    """Return each column's role. The target has a usual name, or holds classes at the table's edge, or is the last."""
    values = {name: _values(column) for name, column in cells.items()}
    roles = {name: _input_role(name, column) for name, column in values.items()}
    arrays = [name for name in cells if values[name][:1] == [ARRAY_CELL]]
    names = [name for name in cells if roles[name] and not first_date(values[name])]
    candidates = [name for word in _TARGET_NAMES for name in cells if name.lower() == word]
    candidates += [name for name in names[-1:] if roles[name] == "category" or len(set(values[name])) == 2]
    candidates += [name for name in names[:1] if roles[name] == "category"] + names[-1:]
    if arrays:
        roles = {name: "input" if name == arrays[0] else "" for name in cells}
    for target in candidates[:1]:
        roles[target] = "class" if _are_classes(target, values[target]) else "number"
    return roles


def unused_reason(name: str, cells: Sequence[str]) -> str:
    """Return why a model cannot learn from a column, or "" if it can."""
    values = _values(cells)
    distinct_count = len(set(values))
    if values[:1] == [ARRAY_CELL]:
        return "images or lists, which must be the only input"
    if distinct_count < 2:
        return "constant" if values else "empty"
    if _ID_NAME.fullmatch(name):
        return "identifier"
    if _are_numbers(values) or first_date(values) or _have_few_classes(values, CATEGORIES_MAX):
        return ""
    if sum(len(value.split()) for value in values) > _CATEGORY_WORDS_MAX * len(values):
        return "free text"
    return "identifier" if distinct_count == len(values) else "too many categories"


def _values(cells: Sequence[str]) -> list[str]:
    return [category for category in map(category_of, cells) if category]


def _are_numbers(values: Sequence[str]) -> bool:
    """Return whether nearly all values are numbers, in any format. The reader reports those that it cannot read."""
    texts = [
        value
        for value in values
        if not PLAIN_NUMBER.fullmatch(value.replace(",", ".").replace("\u2212", "-")) and not is_missing_number(value)
    ]
    if len(set(values)) <= _NUMBERED_CLASSES_MAX:
        return not texts
    if not first_date(texts):
        texts = [text for text in texts if not is_quantity(text)]
    return len(texts) <= 0.1 * len(values) and not _are_codes(values)


def _are_codes(values: Sequence[str]) -> bool:
    """Return whether the values repeat and end in different capital letters, like 12A and 14B, and so have no unit."""
    endings = {match[1] for value in values if (match := _ENDING.search(value))}
    return len(endings) > 1 and _have_few_classes(values, CATEGORIES_MAX)


def _have_few_classes(values: Sequence[str], limit: int) -> bool:
    return len(set(values)) <= min(limit, max(2, len(values) // 2))


def _input_role(name: str, values: Sequence[str]) -> ColumnRole:
    if unused_reason(name, values):
        return ""
    return "input" if _are_numbers(values) or first_date(values) else "category"


def _are_classes(name: str, values: Sequence[str]) -> bool:
    if not _are_numbers(values):
        return ARRAY_CELL not in values
    are_whole = all(value.lstrip("-").isdecimal() for value in values)
    return are_whole and (name.lower() in _CLASS_NAMES or _have_few_classes(values, _NUMBERED_CLASSES_MAX))
