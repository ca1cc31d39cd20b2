"""Detects text that must not become a class label: dates, missing values and repeated column names."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable

from .cell_values import missing_markers

NOT_AVAILABLE = frozenset(missing_markers())
_PERHAPS_MISSING = frozenset(
    {"none", "null", "nil", "missing", "na", "nan", "n/a", "n.a.", "?", "-", "--", "–", "—", "."}
)
HEADER_FIX = "remove it: the header belongs only at the top of joined files"

_DAY = r"(0?[1-9]|[12]\d|3[01])"
_MONTH = r"(0?[1-9]|1[0-2])"
_YEAR = r"(1[89]|2[01])\d\d"
_MONTH_NAME = (
    r"(jan|f[eé][bv]|m[aä]r|a[pbv]r|ma[yi]|jun|jui|jul|aug|ago|aoû|sep|o[ck]t|nov|d[eéi][cz]|ene)[^\W\d]{0,7}\.?"
)
_ORDINAL_DAY = rf"{_DAY}(st|nd|rd|th|\.)?"
_ANY_YEAR = rf"({_YEAR}|'?\d\d)"
_DATES = (
    rf"{_YEAR}[-/.] ?{_MONTH}([-/.] ?{_DAY}\.?)?",
    rf"({_DAY}[-/.] ?{_MONTH}|{_MONTH}[-/.]{_DAY})[-/.] ?{_ANY_YEAR}",
    rf"\d\d[-/]{_MONTH}[-/]{_DAY}|{_MONTH}[-/]{_YEAR}|{_YEAR}\d{{4}}(?=t)",
    rf"{_ORDINAL_DAY}[-/ ]?{_MONTH_NAME}(,?[-/ ]?{_ANY_YEAR})?",
    rf"{_MONTH_NAME}[-/ ]+({_ORDINAL_DAY}(,?[-/ ]{_ANY_YEAR})?|{_ANY_YEAR})",
    rf"{_YEAR}[-/ ]{_MONTH_NAME}([-/ ]{_DAY})?",
    rf"{_YEAR}[- ]?(q[1-4]|w\d\d)|q[1-4][-/ ]{_YEAR}",
    rf"{_YEAR}[年년] ?{_MONTH}[月월]( ?{_DAY}[日일])?",
)
_TIME = r"\d{1,2}:[0-5]\d(:\d\d([.,]\d+)?)?(\s?[ap]\.?m\.?)?( ?(z|[a-z]{2,3}[tc])?([-+]\d\d(:?\d\d)?)?)"
_WEEKDAY = r"(mon|tue|wed|thu|fri|sat|sun)[a-z]*,? "
_DATE_OR_TIME = re.compile(
    rf"({_WEEKDAY})?({'|'.join(_DATES)})((t|,? +| at ){_TIME}( {_YEAR})?|t\d{{6}}z?)?|{_TIME}", re.IGNORECASE
)
_DATE_MAX_CHARS = 64
_TEXTS_SAMPLED = 200


def is_perhaps_missing(text: str) -> bool:
    """Return whether a text stands for a missing value in some tables, and is a class in others."""
    return text.strip().lower() in _PERHAPS_MISSING


def first_date(texts: Iterable[str]) -> str | None:
    """Return an example date if at least half of the texts are dates or times, whose order classes would lose."""
    values = [text for text in texts if text.strip() not in NOT_AVAILABLE and not is_perhaps_missing(text)]
    sample = values[:: len(values) // _TEXTS_SAMPLED + 1]
    dates = [text for text in sample if len(text) <= _DATE_MAX_CHARS and _DATE_OR_TIME.fullmatch(text.strip())]
    return dates[0] if 2 * len(dates) >= len(sample) > 0 else None


def date_fix(name: str) -> str:
    """Return the suggested fix for a column of dates."""
    return f"convert it to numbers, leave it out, or give categorical=[{name!r}] (--categorical) if they are classes"


def date_note(name: str, texts: Iterable[str]) -> list[str]:
    """Return a warning if the column holds dates. Readers only warn, since the column may never be used."""
    date = first_date(texts)
    return [] if date is None else [f"column {name!r} has dates or times, such as {date!r}: {date_fix(name)}"]


def header_key(cell: str) -> str:
    """Normalize a header cell. In concatenated files, a later header may keep its byte order mark and quotes."""
    return cell.strip(' \t"\ufeff').casefold()


def repeats_header(names: Collection[str], cells: Collection[object]) -> bool:
    """Return whether a row has the names of the columns, in any order."""
    header_keys = set(map(header_key, names)) - {""}
    return len(header_keys) > 1 and header_keys == {
        header_key(cell) if isinstance(cell, str) else None for cell in cells
    } - {""}
