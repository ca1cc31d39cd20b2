"""Reads single cells of a table. Exported models include this code, so it imports nothing from the package."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Sequence


def missing_markers() -> set[str]:
    """Return what pandas, R, databases and spreadsheets write for a missing value."""
    words = {"", "NA", "N/A", "n/a", "<NA>", "NaN", "nan", "-NaN", "-nan", "NaT", "NULL", "null", "\\N"}
    errors = {"#N/A", "#N/A N/A", "#NA", "#NULL!", "#VALUE!", "#REF!", "#DIV/0!", "#NAME?", "#NUM!"}
    return words | errors | {"1.#IND", "-1.#IND", "1.#QNAN", "-1.#QNAN"}


def is_missing(text: str) -> bool:
    """Return whether a cell is empty, or holds a marker for a missing value or a spreadsheet's error."""
    text = text.strip()
    return text == "?" or text in missing_markers() or re.fullmatch(r"#[A-Z/0]+!", text) is not None


def is_missing_number(text: str) -> bool:
    """Return whether a cell among numbers is missing. There, words such as "None" cannot be categories."""
    return text.strip().lower() in ("-", "none", "null", "nan", "na", "n/a", "#n/a") or is_missing(text)


def category_of(cell: object) -> str:
    """Return a cell's category in a spelling that no file format changes, or "" if it is missing."""
    text = "" if cell is None else str(cell).strip()
    if is_missing(text):
        return ""
    if text.lower() in ("true", "false"):
        return text.lower()
    return re.sub(r"^(-?\d+)\.0+$", r"\1", text)


def category_index(category: str, categories: Sequence[str]) -> int:
    """Return the index of a category, or of the only one that differs from it just in case, or else -1."""
    if category in categories:
        return categories.index(category)
    matches = [index for index, known in enumerate(categories) if known.casefold() == category.casefold()]
    return matches[0] if len(matches) == 1 else -1


def unknown_notes(column: str, values: Sequence[str], categories: Sequence[str], limit: int = 5) -> list[str]:
    """Return a note with a column's most frequent unknown categories and their row counts, if it has any."""
    counts = {value: count for value, count in Counter(values).most_common() if category_index(value, categories) < 0}
    if not counts:
        return []
    names = [f"{repr(value[:60]) if value else 'an empty cell'} ({count:,})" for value, count in counts.items()]
    listing = ", ".join(names[:limit]) + (f" and {len(names) - limit:,} more" if len(names) > limit else "")
    rows = f"{sum(counts.values()):,} of {len(values):,} rows"
    return [f"column {column!r} is ignored in {rows}, since the model does not know {listing}"]


def number_of(cell: object) -> float:
    """Return a cell's number, or NaN if it is missing. Raises ValueError for other text."""
    text = category_of(cell).lower()
    if is_missing_number(text):
        return math.nan
    return float({"true": "1", "false": "0"}.get(text, text))
