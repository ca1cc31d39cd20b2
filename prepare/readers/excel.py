"""Reads one sheet of an Excel workbook as rows of text, which then follow the rules of CSV."""

from __future__ import annotations

import re
import warnings
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import datetime, time
from decimal import ROUND_HALF_UP, Decimal, localcontext
from itertools import chain, islice
from operator import itemgetter
from pathlib import Path
from typing import Any

from ...common.hints import extra_command
from ...executor.limits import COLUMNS_MAX
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError, LocatedError
from ..datasets.class_checks import check_names
from ..datasets.notes import summarize_names
from .archives import open_archive
from .record import ChatRecord
from .sources import SHEET_QUERY, split_sheet

Row = tuple[int, list[str]]  # the row's number in the sheet, and its cells
_ROWS_MAX = 1_048_576  # Excel's own limit
_TITLE_ROWS_MAX = 10
_OLD_FORMAT = b"\xd0\xcf\x11\xe0"
_PLAIN_FORMAT = re.compile(r"(0+)(?:\.(0+))?(%?)")


@dataclass(frozen=True, slots=True)
class Sheets:
    """The sheets that a user may choose from, and the one that is read."""

    names: tuple[str, ...]
    chosen: str


def list_sheets(path: Path) -> Sheets:
    """Return a workbook's visible sheets that have content, and the sheet that `path` stands for. Raises LocalError."""
    with _open_workbook(path) as workbook:
        chosen = _choose_sheet(workbook, path)
        names = tuple(
            sheet.title
            for sheet in workbook.worksheets
            if sheet is chosen or (sheet.sheet_state == "visible" and any(_filled_rows(sheet, path, False)))
        )
    return Sheets(names, chosen.title)


@contextmanager
def open_sheet(path: Path, *, as_shown: bool = False) -> Iterator[tuple[Iterator[Row], tuple[str, ...]]]:
    """Yield the filled rows from the header on, each at least as wide as the header, and notes. Raises LocalError.

    With `as_shown`, numbers keep their leading zeros, decimal places and percent signs.
    """
    with _open_workbook(path) as workbook:
        sheet = _choose_sheet(workbook, path)
        rows = _filled_rows(sheet, path, as_shown)
        head = list(islice(rows, 2 * _TITLE_ROWS_MAX))
        if not head:
            raise LocalError(f"the sheet {sheet.title!r} is empty", field=str(path), fix="choose another sheet")
        notes = []
        others = [repr(other.title) for other in workbook.worksheets if other is not sheet]
        if others and not split_sheet(path)[1]:
            choice = f"to read another, add {SHEET_QUERY}NAME to the file's name"
            notes.append(f"the sheet {sheet.title!r} is read; left out: {summarize_names(others, 12)}; {choice}")
        if title_rows := _count_title_rows(head):
            notes.append(f"row {head[title_rows][0]} is read as the header, and the title above it is left out")
        width = len(head[title_rows][1])
        table = chain(head[title_rows:], rows)
        yield ((number, cells + [""] * (width - len(cells))) for number, cells in table), tuple(notes)


def excel_records(path: Path) -> Iterator[ChatRecord]:
    """Yield each row below the header as a record."""
    with open_sheet(path, as_shown=True) as (rows, notes):
        names = [name.strip() for name in next(rows)[1]]
        check_names(names, str(path))
        for number, cells in rows:
            labels = [name or f"Unnamed: {index}" for index, name in enumerate(names + [""] * len(cells[len(names) :]))]
            row = {label: cell for label, cell in zip(labels, cells, strict=True) if cell or label in names}
            yield ChatRecord(row, number, storage="csv", source_notes=notes)


def _choose_sheet(workbook: Any, path: Path) -> Any:
    """Return the sheet that `path` names, or the first visible one with several columns, or else with any content."""
    if sheet_suffix := split_sheet(path)[1]:
        name = sheet_suffix.removeprefix(SHEET_QUERY)
        for sheet in workbook.worksheets:
            if sheet.title.casefold() == name.casefold():  # Excel also ignores case in these names.
                return sheet
        names = summarize_names([repr(sheet.title) for sheet in workbook.worksheets], 12)
        raise LocalError(f"has no sheet {name[:60]!r}", field=str(path), fix=f"it has {names}")
    narrow_sheets = []
    for sheet in (sheet for sheet in workbook.worksheets if sheet.sheet_state == "visible"):
        head = list(islice(_filled_rows(sheet, path, False), 2 * _TITLE_ROWS_MAX))
        if sum(sum(map(bool, cells)) > 1 for _, cells in head) > 1:
            return sheet
        if head:
            narrow_sheets.append(sheet)
    if not narrow_sheets:
        raise LocalError("is empty", field=str(path), fix="give a table with a header")
    return narrow_sheets[0]


def _count_title_rows(head: list[Row]) -> int:
    """Count the rows of one cell above a wider table."""
    is_wide = [sum(map(bool, cells)) > 1 for _, cells in head]
    first = is_wide.index(True) if True in is_wide[:_TITLE_ROWS_MAX] else 0
    has_index = first == 1 and head[0][1][0] == "" and head[1][1][0] == "0"  # pandas leaves its index unnamed.
    return first if 2 * sum(is_wide) > len(head) - first + 1 and not has_index else 0


@contextmanager
def _open_workbook(path: Path) -> Iterator[Any]:
    try:
        from openpyxl import load_workbook
    except ImportError:
        raise LocalError("Excel files need openpyxl", field=str(path), fix=extra_command("data")) from None
    file_path = Path(split_sheet(path)[0])
    with _reporting_damage(path):
        file = file_path.open("rb")
    with file:
        if file.peek(4).startswith(_OLD_FORMAT):
            fix = "save it as .xlsx without a password, or as CSV"
            raise LocalError("has a password, or the format of Excel 2003", field=str(path), fix=fix)
        try:
            open_archive(file_path).close()
        except LocalError as error:
            raise error.for_field(str(path)) from None
        with _reporting_damage(path):
            workbook = load_workbook(file, read_only=True, data_only=True, keep_links=False)
        with closing(workbook):
            yield workbook


@contextmanager
def _reporting_damage(path: Path) -> Iterator[None]:
    try:
        with warnings.catch_warnings(action="ignore"):  # They concern styles and extensions.
            yield
    except FileNotFoundError:
        raise LocalError("does not exist", field=str(path), fix="check the path") from None
    except Exception as error:  # openpyxl passes on the errors of ZIP, XML and its own validation.
        message = f"cannot be read as an Excel file: {cause_of(error)}"
        raise LocalError(message, field=str(path), fix="save it again as .xlsx or CSV") from None


def _filled_rows(sheet: Any, path: Path, as_shown: bool) -> Iterator[Row]:
    """Yield the rows that have content. Empty cells may reach to the sheet's edges, so they must cost little."""
    from openpyxl.cell.read_only import EMPTY_CELL

    sheet.reset_dimensions()  # Some programs declare a wrong size, which would cut the table short.
    numbered_rows = enumerate(sheet.iter_rows(), 1)
    stored_rows = filter(itemgetter(1), islice(numbered_rows, _ROWS_MAX))
    while True:
        with _reporting_damage(path):
            number, row = next(stored_rows, None) or next(numbered_rows, (0, ()))
            texts = {cell.column: _cell_text(cell, as_shown) for cell in row if cell is not EMPTY_CELL}
        if not number:
            return
        if number > _ROWS_MAX:
            raise LocalError(f"has over {_ROWS_MAX:,} rows", field=str(path), fix="save it as CSV")
        width = max((column for column, text in texts.items() if text.strip()), default=0)
        if width > COLUMNS_MAX:
            raise LocatedError(f"row {number}", f" has over {COLUMNS_MAX} columns", field=str(path), fix="remove some")
        if width:
            yield number, [texts.get(column, "") for column in range(1, width + 1)]


def _cell_text(cell: Any, as_shown: bool) -> str:
    """Return a cell's value as text. An error such as #DIV/0! counts as an empty cell."""
    value = cell.value
    if value is None or cell.data_type == "e":
        return ""
    if isinstance(value, bool):
        return str(value).upper()
    if isinstance(value, int | float):
        if as_shown and (match := _PLAIN_FORMAT.fullmatch(cell.number_format)):
            number = Decimal(f"{value:.15g}" if isinstance(value, float) else value) * (100 if match[3] else 1)
            width = len(match[0]) - len(match[3]) + (number < 0)
            with localcontext(rounding=ROUND_HALF_UP):  # Excel shows 2.5 as 3, where Python rounds to even.
                return f"{number:z0{width}.{len(match[2] or '')}f}{match[3]}"
        return str(value) if isinstance(value, int) else f"{value:.15g}"
    if isinstance(value, datetime) and value.time() == time():
        return str(value.date())
    return str(value).replace("_x000D_", "")  # Excel's escape for a carriage return
