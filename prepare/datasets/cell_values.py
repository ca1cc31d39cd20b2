"""Reads single cells of a table. Exported models include this code, so it imports nothing from the package."""

from __future__ import annotations

import math
import re
import unicodedata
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


def is_gap_marker(text: str) -> bool:
    """Return whether a cell is missing, or has a sign that people and statistical offices write for a missing number.

    These signs are gaps only in a column that has numbers. Elsewhere "x" or "unknown" is a category.
    """
    words = (
        "x na nd ns nc np nr nv nb ka ke sd si so bd ip нд нет missing unknown unk tbd notavailable notapplicable "
        "nodata notreported suppressed confidential unbekannt keineangabe fehlt inconnu nondisponible desconocido "
        "sindatos desconhecido sconosciuto onbekend nvt brak brakdanych нетданных 不明 なし 无"
    )
    signs = r"[-–—―−－.…:?*/·_×]{1,4}|: [a-z]{1,3}|\[[a-z]\]|#[^\W\d][\w/]{1,10}[!?]|#n/?[vdb]"
    marker = text.strip().lower()
    is_word = re.sub(r"[ ./()]", "", marker) in words.split()
    return is_word or re.fullmatch(signs, marker) is not None or is_missing_number(text)


def category_of(cell: object) -> str:
    """Return a cell's category in a spelling that no file format changes, or "" if it is empty, None or NaN."""
    text = "" if cell is None else str(cell).strip()
    if not isinstance(cell, str) and is_missing(text):
        return ""
    if text.lower() in ("true", "false"):
        return text.lower()
    return re.sub(r"^(-?\d+)\.0+$", r"\1", text)


def category_index(category: str, categories: Sequence[str]) -> int:
    """Return the index of a category, or of the only one that differs from it just in case, or else -1.

    pandas and Parquet make one gap of an empty cell and of a marker such as NA. So if a model knows only one of them,
    it stands for the other. A number that it has learnt as a category is found in any spelling: 00501, 1e+05 or 15%.
    A code such as 00417 is also found as 417, which is what pandas and spreadsheets make of it.
    """
    if category in categories:
        return categories.index(category)
    if is_missing(category) or category == "-":
        gaps = [known for known in categories if is_missing(known) and "" in (known, category)]
        return categories.index(min(gaps, key=len)) if gaps else -1
    if match := re.fullmatch(r"([-+]?\d{1,15}(?:\.\d+)?(?:e[-+]\d\d)?)(%?)", category):
        category = f"{float(match[1]) / (100 if match[2] else 1):.15g}"
    matches = [index for index, known in enumerate(categories) if known.casefold() == category.casefold()]
    if match and match[0] == category and not matches:
        matches = [index for index, known in enumerate(categories) if known == category.zfill(len(known))]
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


def split_number(text: str) -> tuple[str, str] | None:
    """Split a displayed number into its signed digits and its unit, such as "($1,200)" into "-1,200" and "$".

    The unit is any text before or after the digits. The result is None if the cell does not have this form.
    """
    if not text.isascii():
        text = re.sub("[\u200e\u200f\u061c]", "", unicodedata.normalize("NFKC", re.sub("[²³¹⁰-₉]", "^", text)))
        text = re.sub("[−–‒]", "-", text).replace("’", "'").replace("٫", ".").replace("٬", ",").replace("٪", "%")
    match = re.fullmatch(
        r"([-+(]?) *([^-+(\d]{0,8}?) *([-+(]?) *((?:\d(?:[\d.,' ]*\d)?|[.,]\d+)(?:[eE][-+]?\d+)?|-)(?:[.,]-{0,2})?"
        r" *([-)]?) *((?:[^-+()\d][^-+()]{0,15}?|\([a-z]\))?) *([-)]?)",
        " ".join(text.split()) if len(text) <= 60 else "",
    )
    if match is None or (match[2] and match[6]):
        return None
    signs = match[1] + match[3] + match[5] + match[7]
    unit = match[2] or match[6]
    if match[4] == "-":  # The accounting format of spreadsheets shows zero as "$ -".
        return ("0", unit) if unit and not signs and unicodedata.category(unit[-1]) == "Sc" else None
    if signs not in ("", "+", "-", "()"):
        return None
    return ("-" if signs in ("-", "()") else "") + match[4], unit


def split_scale(text: str) -> tuple[str, int]:
    """Split an abbreviated number such as "$1.2M" into "$1.2" and 1,000,000. Any other text has the factor 1.

    A single letter after a space is a unit instead, as in "273.15 K".
    """
    match = re.fullmatch(r"(.*\d)([kKMB]| ?[bB]n)(\)?)", text.strip())
    if match is None:
        return text, 1
    return match[1] + match[3], 1_000 ** (1 + "kmb".index(match[2].strip()[0].lower()))


def has_english_amount(text: str) -> bool:
    """Return whether a currency's sign precedes the digits as only English writes it, as in $1,200 and not R$ 1,200."""
    return re.search(r"(?<!R)[$£¥￥₹₩][ (-]*\d|€\d", text) is not None


def plain_digits(digits: str, decimal_mark: str) -> str | None:
    """Return signed digits as Python writes them, or None if their separators do not fit the decimal mark."""
    group = "[.' ]" if decimal_mark == "," else "[,' ]"
    whole = rf"\d*|(?!0)\d{{1,3}}({group})\d{{3}}(?:\1\d{{3}})*|(?!0)\d\d?(?:,\d\d)+,\d{{3}}(?![,\d])"
    if not re.fullmatch(rf"-?(?:{whole})(?:[{decimal_mark}]\d+)?(?:[eE][-+]?\d+)?", digits):
        return None
    if decimal_mark == "," and digits.count(",") > 1:
        return None
    return re.sub(group, "", digits).replace(",", ".")


def number_of(cell: object, decimal_mark: str = "", units: Sequence[str] = (), is_abbreviated: bool = False) -> float:
    """Return a cell's number, or NaN if it is missing. Raises ValueError for other text.

    `decimal_mark` decides what has two readings. Without it, 1.200 is read as in Python, and 1,200 is refused. `units`
    are those that the cell may have; without any, it may have a currency's sign, which a workbook only displays. A
    percentage becomes a fraction, as in a spreadsheet. `is_abbreviated` allows numbers such as 1.2M.
    """
    if not isinstance(cell, str):
        text = category_of(cell).lower()
        return math.nan if is_missing_number(text) else float({"true": "1", "false": "0"}.get(text, text))
    text, factor = split_scale(cell) if is_abbreviated else (cell, 1)
    digits, unit = split_number(text) or ("", "")
    if not units and any(unicodedata.category(char) == "Sc" for char in unit):
        units = [unit]
    if not decimal_mark and re.fullmatch(r"-?[1-9]\d{0,2},\d{3}", digits) and not has_english_amount(text):
        raise ValueError(f"the comma in {cell!r} may begin the decimals or separate thousands")
    marks = ",." if decimal_mark == "," else ".,"
    for mark in marks if digits and (not unit or unit in units) else "":
        if plain := plain_digits(digits, mark):
            if "%" in units and not unit and float(plain):
                raise ValueError(f"{cell!r} lacks the percent sign that its column has")
            return float(plain) * factor / (100 if unit == "%" else 1)
    if is_gap_marker(cell):
        return math.nan
    return float({"true": "1", "false": "0"}.get(cell.strip().lower(), cell))
