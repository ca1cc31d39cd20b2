"""Parses the cells of one sheet of a workbook into texts.

openpyxl reads the workbook's styles. Its reader of sheets tells neither which rows are hidden nor which
values stand for formulas, and keeps something of each row in memory, so the sheet's XML is parsed here.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime, time
from decimal import ROUND_HALF_UP, Decimal, localcontext
from functools import cache
from typing import IO, NamedTuple
from xml.etree.ElementTree import Element, TreeBuilder, XMLParser

from openpyxl.styles.numbers import is_date_format, is_timedelta_format
from openpyxl.utils import column_index_from_string
from openpyxl.utils.datetime import from_excel, from_ISO8601

from .shared_strings import NAMESPACE, SharedStrings, plain_text

_SHEET_DATA, _VALUE, _FORMULA, _INLINE = (NAMESPACE + name for name in ("sheetData", "v", "f", "is"))
_CHUNK_BYTES = 1 << 15
_EXACT_CHARS = 15  # Excel shows this many digits of a number.
_PLAIN_FORMAT = re.compile(r"(0+)(?:\.(0+))?(%?)")
_FORMAT_LITERAL = re.compile(r'"[^"]*"|\[[^]]*\]|[\\_*].')
_THREE_DECIMALS = re.compile(r"-?[1-9]\d{0,2}\.\d{3}")


class SheetRow(NamedTuple):
    """A row that has content."""

    number: int
    cells: list[str]  # Up to the last one that is not blank.
    is_hidden: bool
    uncomputed_places: list[int]  # The cells with a formula whose result the workbook does not have.


@dataclass(frozen=True, slots=True)
class WorkbookParts:
    """What the sheets of a workbook share."""

    strings: SharedStrings
    number_formats: Sequence[str]  # by the index of a cell's style
    epoch: datetime
    awaits_calculation: bool  # Libraries ask for that, and save 0 or nothing as the result of each formula.


class SheetCells:
    """Gives each cell the text that a CSV file would have, and remembers what that text does not tell.

    With `as_shown`, numbers are rounded as the sheet shows them. Otherwise they keep all their digits.
    """

    def __init__(self, parts: WorkbookParts, *, as_shown: bool) -> None:
        self._parts = parts
        self._as_shown = as_shown
        self.stored_decimals = dict[int, tuple[int, str]]()  # For a column, its first number such as 1.061.
        self.date_orders = dict[int, str]()  # For a column, the order in which it shows its dates.
        self.number_styles = dict[int, str]()  # For a column, "duration", "percent" or "padded".

    def rows(self, sheet_xml: IO[bytes]) -> Iterator[SheetRow]:
        """Yield the rows that have content. Empty cells may reach to the sheet's edges, so they must cost little."""
        number = 0
        for row in _row_elements(sheet_xml):
            number = int(float(row.get("r") or number + 1))
            cells = list[str]()
            uncomputed_places = []
            place = -1
            for cell in row:
                reference = cell.get("r")
                place = column_index_from_string(reference.rstrip("0123456789")) - 1 if reference else place + 1
                if not len(cell):
                    continue
                if cell[0].tag == _FORMULA and self._is_uncomputed(cell):
                    uncomputed_places.append(place)
                    text = "0"
                elif not (text := self._text(cell, number, place)) or text.isspace():
                    continue
                if place == len(cells):
                    cells.append(text)
                else:
                    cells += [""] * (place + 1 - len(cells))
                    cells[place] = text
            if cells:
                yield SheetRow(number, cells, row.get("hidden") in ("1", "true"), uncomputed_places)

    def _is_uncomputed(self, cell: Element) -> bool:
        value = cell.findtext(_VALUE)
        return self._parts.awaits_calculation and value == "0" if value else cell.get("t") not in ("str", "inlineStr")

    def _text(self, cell: Element, row_number: int, place: int) -> str:
        """Return a cell's value as text. An error such as #DIV/0! counts as an empty cell."""
        kind = cell.get("t", "n")
        if kind == "inlineStr":
            return _unescaped("".join(map(plain_text, cell.iterfind(_INLINE))))
        if not (value := cell.findtext(_VALUE)) or kind == "e":
            return ""
        match kind:
            case "n":
                text = self._number_text(value, self._parts.number_formats[int(cell.get("s", 0))], place)
                if place not in self.stored_decimals and text[-4:-3] == "." and _THREE_DECIMALS.fullmatch(text):
                    self.stored_decimals[place] = row_number, text
                return text
            case "s":
                return _unescaped(self._parts.strings.text_at(int(value)))
            case "b":
                return "FALSE" if value in ("0", "false") else "TRUE"
            case "d":
                return _date_text(from_ISO8601(value))
        return _unescaped(value)

    def _number_text(self, value: str, number_format: str, place: int) -> str:
        if not value.lstrip("-").isdecimal() and (len(value) > _EXACT_CHARS or value[-1] == "0" or "E" in value):
            value = f"{float(value):.{_EXACT_CHARS}g}"
        kind = _format_kind(number_format)
        if kind == "duration":
            return self._duration_text(float(value), place)
        if kind.startswith("date"):
            if order := kind.removeprefix("date").strip():
                self.date_orders.setdefault(place, order)
            try:
                return _date_text(from_excel(float(value), self._parts.epoch))
            except (OverflowError, ValueError):  # Excel shows no date either.
                return ""
        is_padded = kind == "padded" and value.lstrip("-").isdecimal()
        if is_padded or kind == "percent":
            self.number_styles.setdefault(place, kind)
        if (self._as_shown or is_padded) and (match := _PLAIN_FORMAT.fullmatch(number_format)):
            number = Decimal(value) * (100 if match[3] else 1)
            width = len(match[0]) - len(match[3]) + (number < 0)
            with localcontext(rounding=ROUND_HALF_UP):  # Excel shows 2.5 as 3, where Python rounds to even.
                return f"{number:z0{width}.{len(match[2] or '')}f}{match[3]}"
        return f"{Decimal(value).scaleb(2):f}%" if kind == "percent" else value

    def _duration_text(self, days: float, place: int) -> str:
        if self._as_shown:
            minutes, seconds = divmod(round(abs(days) * 86_400), 60)
            return f"{'-' * (days < 0)}{minutes // 60}:{minutes % 60:02}:{seconds:02}"
        self.number_styles[place] = "duration"
        return f"{days * 24:.12g}"


@cache
def _format_kind(number_format: str) -> str:
    """Return "duration", "date", "date dmy", "date mdy", "percent", "padded" or "" for a number format."""
    codes = _FORMAT_LITERAL.sub("", number_format.partition(";")[0]).lower()
    if is_timedelta_format(number_format):
        return "duration"
    if is_date_format(number_format):
        order = re.fullmatch(r"(d)d?\W*mm?\W*y+.*|(m)m?\W*dd?\W*y+.*", codes)
        is_regional = number_format in ("mm-dd-yy", "m/d/yy h:mm")  # These stand for the reader's own order.
        return "date" if order is None or is_regional else "date dmy" if order[1] else "date mdy"
    return "percent" if "%" in codes else "padded" if re.fullmatch("00+", number_format) else ""


def _date_text(value: object) -> str:
    return str(value.date() if isinstance(value, datetime) and value.time() == time() else value)


def _unescaped(text: str) -> str:
    return text.replace("_x000D_", "")  # Excel's escape for a carriage return


def _row_elements(sheet_xml: IO[bytes]) -> Iterator[Element]:
    """Yield a sheet's rows, and take each out of the tree. The last one of a chunk may be incomplete, so it waits."""
    builder = TreeBuilder()
    document = builder.start("document", {})
    parser = XMLParser(target=builder)
    rows = None
    while chunk := sheet_xml.read(_CHUNK_BYTES):
        parser.feed(chunk)
        if (rows := document.find(f"*/{_SHEET_DATA}")) is not None:
            if document[0][-1] is not rows:
                break
            yield from rows[:-1]
            del rows[:-1]
    else:
        parser.close()  # It raises an error if the XML is cut short.
    yield from () if rows is None else rows
