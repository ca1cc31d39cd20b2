"""Says which numbers a single cell could mean. `number_formats` chooses among them for a whole column."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import NamedTuple

from .cell_values import is_missing_number, plain_digits, split_number, split_scale
from .locales import is_currency

WHOLE_MAX_CHARS = 18  # Longer integers may not fit in 64 bits.
_DIGIT_PATTERN = str.maketrans("12345678", "99999999")  # Of a digit, only being zero matters for the format.
_LONG_DECIMALS = re.compile(r"(?<=[.,])\d{7,}")
_MEASURE = re.compile(r"(?!(st|nd|rd|th|[A-Z])$)[°µμ]?[^\W\d_]{0,12}\^?(/[^\W\d_]{1,6}\^?)?\.?|‰")
_FLAG = re.compile(r"[bcdefnprsuz]{1,3}|\*{1,3}|[†‡]|\([a-z]\)|\[[a-z]\]")


class NumberKind(NamedTuple):
    """What a number tells about its column's format."""

    unit: str = ""
    decimal_mark: str = ""  # the only one that it can have
    unclear_mark: str = ""  # a separator that may precede decimals or thousands
    is_grouped: bool = False
    is_whole: bool = False
    digit_count: int = 0  # of an integer without separators, up to 5, and 0 for zero
    ends_with_zero: bool = False
    is_zero: bool = False
    is_abbreviated: bool = False  # like 1.2M


def is_flag(unit: str) -> bool:
    """Return whether the text after a number can be a statistical flag or a footnote, such as "p" for provisional."""
    return _FLAG.fullmatch(unit) is not None


def possible_numbers(cell: str, *, is_abbreviated: bool = False) -> tuple[float, ...]:
    """Return every reading of a displayed number in any common locale, or nothing for text.

    "1.200" gives 1.2 and 1200, "($5)" gives -5, and "4%" gives 0.04. A unit such as "kg" makes a cell text.
    "1.2M" and "$50K" are numbers. "3M" and "10K" may be codes, so they are numbers only with `is_abbreviated`.
    """
    text, factor = split_scale(cell)
    if factor > 1 and (kind := number_kind(cell)):
        is_number = is_abbreviated or kind.unit or kind.decimal_mark or kind.unclear_mark
        return tuple(number * factor for number in possible_numbers(text)) if is_number else ()
    digits, unit = split_number(cell) or ("", "")
    readings = [float(plain) for mark in ".," if digits and (plain := plain_digits(digits, mark))]
    is_code = cell.strip().isalnum() and cell.isascii()  # such as R2 or 3d
    is_flagged = is_flag(unit) and cell.rstrip().endswith(unit)
    if readings and unit not in ("", "%") and (is_code or not (is_flagged or is_currency(unit))):
        return ()
    return tuple(dict.fromkeys(number / (100 if unit == "%" else 1) for number in readings))


def number_kind(cell: str) -> NumberKind | None:
    """Return what a number tells about its column, or None for any other cell."""
    return _kind_of(_LONG_DECIMALS.sub("999999", cell).translate(_DIGIT_PATTERN))


@lru_cache(maxsize=4_096)
def _kind_of(cell: str) -> NumberKind | None:
    text, factor = split_scale(cell)
    if factor > 1:
        kind = _kind_of(text) if split_number(text) else None
        if kind is None or kind.is_abbreviated or (kind.unit and not is_currency(kind.unit)):
            return None
        return kind._replace(is_abbreviated=True, is_whole=False, digit_count=0)
    parts = split_number(cell)
    if parts is None:
        return NumberKind(decimal_mark="." if "." in cell else "") if _is_python_number(cell) else None
    digits, unit = parts
    readings = {mark: plain for mark in ".," if (plain := plain_digits(digits, mark))}
    if not readings or (unit and not _is_unit(unit, cell, digits)):
        return None
    plain = next(iter(readings.values()))
    if len(set(readings.values())) == 2:
        return NumberKind(unit, unclear_mark="." if "." in digits else ",", ends_with_zero=digits.endswith("0"))
    bare_digits = digits.lstrip("-")
    is_zero = float(plain) == 0
    is_whole = plain.lstrip("-").isdecimal() and len(plain) <= WHOLE_MAX_CHARS
    return NumberKind(
        unit,
        decimal_mark=next(iter(readings)) if len(readings) == 1 else "",
        is_grouped=len(plain) < len(digits),
        is_whole=is_whole and not re.search("[−－]|[.,]$", cell),  # These have always given floats.
        digit_count=min(len(bare_digits), 5) if bare_digits.isdecimal() and not is_zero else 0,
        is_zero=is_zero,
    )


def _is_python_number(cell: str) -> bool:
    try:
        float(cell)
    except ValueError:
        return False
    return "_" not in cell and not is_missing_number(cell)  # Python would read 1_2 as 12.


def _is_unit(unit: str, cell: str, digits: str) -> bool:
    """Return whether the text beside a number is its unit or flag. In codes such as R2 and L1.5 it is not."""
    if unit == "%":
        return True
    is_prefix = re.match(r"\W*[^\W\d]", cell) is not None and unit.rstrip(".").isalpha()
    if is_prefix:
        has_cents_or_groups = re.search(r"[.,' ]\d{2,3}$", digits) is not None
        return (has_cents_or_groups or (len(unit) > 1 and not cell.strip().isalnum())) and is_currency(unit)
    return is_flag(unit) or _MEASURE.fullmatch(unit) is not None or is_currency(unit)
