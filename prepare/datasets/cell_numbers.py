"""Says which numbers a single cell could mean. `number_formats` chooses among them for a whole column."""

from __future__ import annotations

import re

from .cell_values import plain_digits, split_number
from .locales import is_currency

_FLAG = re.compile(r"[bcdefnprsuz]{1,3}|\*{1,3}|[†‡]|\([a-z]\)|\[[a-z]\]")


def is_flag(unit: str) -> bool:
    """Return whether the text after a number can be a statistical flag or a footnote, such as "p" for provisional."""
    return _FLAG.fullmatch(unit) is not None


def possible_numbers(cell: str) -> tuple[float, ...]:
    """Return every reading of a displayed number in any common locale, or nothing for text.

    "1.200" gives 1.2 and 1200, "($5)" gives -5, and "4%" gives 0.04. A unit such as "kg" makes a cell text.
    """
    digits, unit = split_number(cell) or ("", "")
    readings = [float(plain) for mark in ".," if digits and (plain := plain_digits(digits, mark))]
    is_code = cell.strip().isalnum() and cell.isascii()  # such as R2 or 3d
    is_flagged = is_flag(unit) and cell.rstrip().endswith(unit)
    if readings and unit not in ("", "%") and (is_code or not (is_flagged or is_currency(unit))):
        return ()
    return tuple(dict.fromkeys(number / (100 if unit == "%" else 1) for number in readings))
