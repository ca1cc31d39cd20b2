"""Checks that the texts of a table's column are class names, and not numbers or misspellings of one another."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from unicodedata import normalize

from ...protocol.errors import LocalError

MISSING = frozenset({"", "na", "n/a", "#n/a", "nan", "null", "none", "?", "-"})
"""The lowercase spellings of a missing number."""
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
Locator = Callable[[str], str]  # from a text to the first line or row that has it


def is_quantity(text: str) -> bool:
    """Return whether a text is a number, possibly with a unit, a bound or separators."""
    return len(text) <= _QUANTITY_MAX_CHARS and _QUANTITY.fullmatch(text.strip()) is not None


def are_quantities(texts: Collection[str]) -> bool:
    """Return whether at least half of the distinct texts are numbers, which as classes would sort as 10, 100, 9."""
    values = [text for text in texts if text.strip().lower() not in MISSING]
    return 2 * sum(map(is_quantity, values)) >= len(values) > 0


def not_a_number(source: str, name: str, cell: str, location: str) -> LocalError:
    """Return the error for a cell that prevents its column from being read as numbers."""
    fix = f"write it like 1234.5; or, if the column holds class names, give categorical=[{name!r}] (--categorical)"
    return LocalError(f"column {name!r} has numbers, but {cell[:40]!r} in {location}", field=source, fix=fix)


def spelling_note(name: str, texts: Collection[str], locate: Locator) -> list[str]:
    """Return a note if two classes differ only in case, character width, spacing or surrounding punctuation.

    Such classes are not merged.
    """
    spellings: dict[str, str] = {}
    for text in texts:
        visible = "".join(filter(str.isprintable, " ".join(normalize("NFKC", text).casefold().split())))
        key = visible.strip(" .,;:!'\"")
        if len(key) > 1 and (other := spellings.setdefault(key, text)) != text:
            pair = f"{other[:40]!r} ({locate(other)}) and {text[:40]!r} ({locate(text)})"
            return [f"column {name!r} has {pair}, which become two classes; spell them alike if they are one"]
    return []
