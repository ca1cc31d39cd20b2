"""Reads single cells of a table. Exported models include this code, so it imports nothing from the package."""

from __future__ import annotations

import math
import re


def category_of(cell: object) -> str:
    """Return a cell's category in a spelling that no file format changes, or "" if it is missing."""
    text = "" if cell is None else str(cell).strip()
    if text in ("NA", "NaT", "nan", "NaN", "NULL", "null", "N/A", "n/a", "<NA>", "?", "\\N"):
        return ""
    if re.fullmatch(r"#(N/A|NAME\?|[A-Z/0]+!)", text):  # a spreadsheet's error value
        return ""
    if text.lower() in ("true", "false"):
        return text.lower()
    return re.sub(r"^(-?\d+)\.0+$", r"\1", text)


def number_of(cell: object) -> float:
    """Return a cell's number, or NaN if it is missing. Raises ValueError for other text."""
    text = category_of(cell).lower()
    if text in ("", "-", "none", "na", "null"):
        return math.nan
    return float({"true": "1", "false": "0"}.get(text, text))
