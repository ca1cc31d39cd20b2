"""Checks that the texts of a table's column are class names, and not numbers or misspellings of one another."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from unicodedata import normalize

from ...protocol.errors import LocalError

MISSING = frozenset({"", "na", "n/a", "#n/a", "nan", "null", "none", "?", "-"})
"""What stands for a missing number, in lower case."""
PLAIN_NUMBER = re.compile(r"[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?", re.IGNORECASE)
_QUANTITY = re.compile(
    r"""(?!\d+(st|nd|rd|th)$)
    ([<>≤≥~≈±]=?|about|approx\.?|ca\.?|usd|eur|gbp|chf)?\s*[-+−(]?\s*[$€£¥₹]?\s*[-−]?
    (\d[\d.,'’\s]*|[.,]\d+)(e[-+]?\d+)?
    ([-+*)%$€£¥₹"]|[°µ]?[^\W\d_]{0,12}[23]?(/[^\W\d_]{1,6}[23]?)?\.?)\)?""",
    re.IGNORECASE | re.VERBOSE,
)
"""A number as people write it: 1,234.5, 12 %, (30), <0.5, 9 kg or 3+. An ordinal is a name."""
_QUANTITY_MAX_CHARS = 40
Where = Callable[[str], str]  # from a text to the first line or row that has it


def is_quantity(text: str) -> bool:
    """Whether it is a number, perhaps with a unit, a bound or separators."""
    return len(text) <= _QUANTITY_MAX_CHARS and _QUANTITY.fullmatch(text.strip()) is not None


def are_quantities(texts: Collection[str]) -> bool:
    """Whether at least half of the different texts are numbers. As classes they would be sorted 10, 100, 9."""
    given = [text for text in texts if text.strip().lower() not in MISSING]
    return 2 * sum(map(is_quantity, given)) >= len(given) > 0


def not_a_number(source: str, name: str, cell: str, where: str) -> LocalError:
    """The refusal of a cell that keeps a column from being read as numbers."""
    fix = f"write it like 1234.5; or, if the column holds class names, give categorical=[{name!r}] (--categorical)"
    return LocalError(f"column {name!r} has numbers, but {cell[:40]!r} in {where}", field=source, fix=fix)


def spelling_note(name: str, texts: Collection[str], where: Where) -> list[str]:
    """A note if two classes differ only in case, width, spaces or punctuation around them. They stay apart."""
    seen: dict[str, str] = {}
    for text in texts:
        visible = "".join(filter(str.isprintable, " ".join(normalize("NFKC", text).casefold().split())))
        key = visible.strip(" .,;:!'\"")
        if len(key) > 1 and (other := seen.setdefault(key, text)) != text:
            both = f"{other[:40]!r} ({where(other)}) and {text[:40]!r} ({where(text)})"
            return [f"column {name!r} has {both}, which become two classes; spell them alike if they are one"]
    return []
