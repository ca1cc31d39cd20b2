"""Says which numbers a single cell could mean. `readers/column_types` chooses among them for a whole column."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import NamedTuple

from .cell_values import has_english_amount, is_missing_number, plain_digits, split_number, split_scale
from .locales import is_currency

INT64_DIGITS = 19  # Only some integers of this length fit in 64 bits.
_DIGIT_PATTERN = str.maketrans("12345678", "99999999")  # Of a digit, only being zero matters for the format.
_LONG_DECIMALS = re.compile(r"(?<=[.,])\d{7,}")
_PLAIN_NUMBER = re.compile(r"-?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?", re.IGNORECASE | re.ASCII)
_MEASURE = re.compile(r"(?!(st|nd|rd|th|[A-Z])$)[°µμ]?[^\W\d_]{0,12}\^?(/[^\W\d_]{1,6}\^?)?\.?|‰")
_FLAG = re.compile(r"[bcdefnprsuz]{1,3}|\*{1,3}|[†‡]|\([a-z]\)|\[[a-z]\]")


class NumberKind(NamedTuple):
    """What a number tells about its column's format."""

    unit: str = ""
    decimal_mark: str = ""  # the only one that it can have
    unclear_mark: str = ""  # a separator that may precede decimals or thousands
    is_grouped: bool = False
    is_whole: bool = False
    digit_count: int = 0  # of an integer without separators
    ends_with_zero: bool = False
    is_zero: bool = False
    is_abbreviated: bool = False  # like 1.2M
    is_plain: bool = False  # as Python writes numbers
    is_digits: bool = False  # without even a sign
    is_padded: bool = False  # like 00417
    is_well: bool = False  # like 1E5, a well of a laboratory's plate
    is_one_word: bool = False  # like 2b
    may_be_name: bool = False  # like TOP 10 and R10.12, whose letters are also currencies

    @property
    def is_amount(self) -> bool:
        """Whether the number is money or a percentage."""
        return self.unit == "%" or (bool(self.unit) and not is_flag(self.unit) and is_currency(self.unit))


def is_flag(unit: str) -> bool:
    """Return whether the text after a number can be a statistical flag or a footnote, such as "p" for provisional."""
    return _FLAG.fullmatch(unit) is not None


def possible_numbers(cell: str) -> tuple[float, ...]:
    """Return every reading of a displayed number in any common locale, or nothing for text.

    "1.200" gives 1.2 and 1200, "($5)" gives -5, and "4%" gives 0.04. A unit such as "kg" makes a cell text.
    "1.2M" and "$50K" are numbers. "3M" and "10K" may be codes, so they are not.
    """
    text, factor = split_scale(cell)
    if factor > 1 and (kind := number_kind(cell)):
        is_number = kind.unit or kind.decimal_mark or kind.unclear_mark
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
        return NumberKind(kind.unit, kind.decimal_mark, kind.unclear_mark, kind.is_grouped, is_abbreviated=True)
    parts = split_number(cell)
    if parts is None:
        return NumberKind(decimal_mark="." if "." in cell else "") if _is_python_number(cell) else None
    digits, unit = parts
    readings = {mark: plain for mark in ".," if (plain := plain_digits(digits, mark))}
    if not readings or (unit and not _is_unit(unit, cell, digits)):
        return None
    if "." in readings and "," in digits and has_english_amount(cell):
        readings = {".": readings["."]}
    is_plain = _PLAIN_NUMBER.fullmatch(cell) is not None
    if len(set(readings.values())) == 2:
        mark = "." if "." in digits else ","
        return NumberKind(unit, unclear_mark=mark, ends_with_zero=digits.endswith("0"), is_plain=is_plain)
    plain = next(iter(readings.values()))
    digit_count = len(digits.lstrip("-")) if digits.lstrip("-").isdecimal() else 0
    is_grouped = len(plain) < len(digits)
    is_digits = is_plain and cell.isdecimal()
    is_whole = plain.lstrip("-").isdecimal() and not re.search("[−－]|[.,]$", cell)  # These have always given floats.
    has_prefix = unit.rstrip(".").isalpha() and cell.lstrip().startswith(unit)
    return NumberKind(
        unit,
        decimal_mark=next(iter(readings)) if len(readings) == 1 else "",
        is_grouped=is_grouped,
        is_whole=is_whole and (is_plain or len(plain) < INT64_DIGITS),
        digit_count=digit_count,
        is_zero=float(plain) == 0,
        is_plain=is_plain,
        is_digits=is_digits,
        is_padded=is_digits and digit_count > 1 and cell.startswith("0"),
        is_well=re.fullmatch(r"\d+E\d+", cell) is not None,
        is_one_word=bool(unit) and cell.isalnum(),
        may_be_name=has_prefix and not is_grouped and (len(unit) == 1 or digit_count > 0),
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
    if unit in ("nd", "rd") and cell.isalnum():  # These are ordinals, and no flags.
        return False
    is_prefix = re.match(r"\W*[^\W\d]", cell) is not None and unit.rstrip(".").isalpha()
    if is_prefix:
        has_cents_or_groups = re.search(r"[.,' ]\d{2,3}$", digits) is not None
        return (has_cents_or_groups or (len(unit) > 1 and not cell.strip().isalnum())) and is_currency(unit)
    if re.search(r"\d\s[A-Z]$", cell):  # 3.3 V is a measure, unlike 2G.
        return True
    return is_flag(unit) or _MEASURE.fullmatch(unit) is not None or is_currency(unit)
