"""Recognizes columns that only identify rows, from which neither a graph nor a language model can learn."""

from __future__ import annotations

import re

import numpy as np

from ...executor.data.tensors import Array

_ID_WORDS = frozenset(("id", "no", "nr", "number", "code", "key", "index", "unnamed", "rownames"))
_COUNTED_ROWS_MIN = 25  # Fewer measurements can be consecutive by chance.
_YEARS = range(1700, 2101)


def name_words(name: str) -> list[str]:
    """Return the words of a column's name, such as "order" and "id" for OrderID and order_id."""
    return re.findall(r"[^\W\d_]+", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name).lower())


def has_id_name(name: str) -> bool:
    """Return whether a column is called like `id`, `Invoice No.` or `ID shop`, and unlike `No of visits`."""
    words = name_words(name)
    return not _ID_WORDS.isdisjoint(words[-1:]) or words[:1] == ["id"]


def counts_rows(numbers: Array, name: str, is_first: bool) -> bool:
    """Return whether a column's whole numbers count rows, in any order and with a few skipped or repeated.

    Ages, weeks and years are consecutive too. So a counter stands first or is called `row` or nothing, and it begins at
    0, at 1 or beyond the years, as the numbers of invoices do.
    """
    if not is_first and name.strip().lower() not in ("", "row"):
        return False
    distinct = np.unique(numbers)
    if len(distinct) < max(_COUNTED_ROWS_MIN, 0.95 * len(numbers)):
        return False
    start = int(distinct[0])
    return (start in (0, 1) or start >= _YEARS.stop) and int(distinct[-1]) - start < 1.5 * len(distinct)


def are_years(numbers: Array) -> bool:
    return int(numbers.min()) in _YEARS and int(numbers.max()) in _YEARS
