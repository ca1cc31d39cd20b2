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
from typing import Any

from ...common.hints import extra_command
from ...executor.limits import COLUMNS_MAX
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError, LocatedError
from ..datasets.notes import summarize_names
from .archives import open_archive
from .data_file import SHEET_QUERY, DataFile
from .excel_merges import MERGES_MAX, Merges, vertical_merges
from .file_options import FileOptions
from .layout_cells import Row
from .layout_sheets import SHEET_SAMPLE_ROWS, choose_sheet

_ROWS_MAX = 1_048_576  # Excel's own limit
_OLD_FORMAT = b"\xd0\xcf\x11\xe0"
_PLAIN_FORMAT = re.compile(r"(0+)(?:\.(0+))?(%?)")


@dataclass(frozen=True, slots=True)
class Sheets:
    """The sheets that a user may choose from, and the one that is read."""

    names: tuple[str, ...]
    chosen: str


def list_sheets(source: DataFile) -> Sheets:
    """Return a workbook's visible sheets that have content, and the one that is read. Raises LocalError."""
    with _open_workbook(source) as workbook:
        chosen = _choose_sheet(workbook, source, source.options, is_text=False)
        names = tuple(
            sheet.title
            for sheet in workbook.worksheets
            if sheet is chosen or (sheet.sheet_state == "visible" and any(_filled_rows(sheet, source, False)))
        )
    return Sheets(names, chosen.title)


@contextmanager
def open_sheet(
    source: DataFile, *, is_text: bool
) -> Iterator[tuple[Iterator[Row], Merges, FileOptions, tuple[str, ...]]]:
    """Yield the filled rows of the sheet with the table, its merged cells, the path's options, and notes.

    Raises LocalError. With `is_text`, numbers keep their leading zeros, decimal places and percent signs.
    """
    with _open_workbook(source) as workbook:
        options = source.options
        sheet = _choose_sheet(workbook, source, options, is_text)
        rows = _filled_rows(sheet, source, is_text)
        if (first_row := next(rows, None)) is None:
            raise LocalError(f"the sheet {sheet.title!r} is empty", field=source.name, fix="choose another sheet")
        notes = []
        others = [repr(other.title) for other in workbook.worksheets if other is not sheet]
        if others and options.sheet is None:
            choice = f"to read another, add {SHEET_QUERY}NAME to the file's name"
            notes.append(f"the sheet {sheet.title!r} is read; left out: {summarize_names(others, 12)}; {choice}")
        with _reporting_damage(source), sheet._get_source() as sheet_xml:  # A read-only sheet does not list its merges.
            merges = vertical_merges(sheet_xml)
        if merges is None:
            notes.append(f"over {MERGES_MAX:,} cells are merged, so each value is read in its first row only")
        yield chain([first_row], rows), merges or {}, options, tuple(notes)


def _choose_sheet(workbook: Any, source: DataFile, options: FileOptions, is_text: bool) -> Any:
    """Return the sheet that the options name, or else the visible one with the table."""
    name = options.sheet
    if name is None:
        sheets = [sheet for sheet in workbook.worksheets if sheet.sheet_state == "visible"]
        samples = (
            (sheet.title, list(islice(_filled_rows(sheet, source, False), SHEET_SAMPLE_ROWS))) for sheet in sheets
        )
        if (name := choose_sheet(samples, is_text)) is None:
            raise LocalError("is empty", field=source.name, fix="give a table with a header")
    for sheet in workbook.worksheets:
        if sheet.title.casefold() == name.casefold():  # Excel also ignores case in these names.
            return sheet
    names = summarize_names([repr(sheet.title) for sheet in workbook.worksheets], 12)
    raise LocalError(f"has no sheet {name[:60]!r}", field=source.name, fix=f"it has {names}")


@contextmanager
def _open_workbook(source: DataFile) -> Iterator[Any]:
    try:
        from openpyxl import load_workbook
    except ImportError:
        raise LocalError("Excel files need openpyxl", field=source.name, fix=extra_command("data")) from None
    file_path = source.path
    with _reporting_damage(source):
        file = file_path.open("rb")
    with file:
        if file.peek(4).startswith(_OLD_FORMAT):
            fix = "save it as .xlsx without a password, or as CSV"
            raise LocalError("has a password, or the format of Excel 2003", field=source.name, fix=fix)
        try:
            open_archive(file_path).close()
        except LocalError as error:
            raise error.for_field(source.name) from None
        with _reporting_damage(source):
            workbook = load_workbook(file, read_only=True, data_only=True, keep_links=False)
        with closing(workbook):
            yield workbook


@contextmanager
def _reporting_damage(source: DataFile) -> Iterator[None]:
    try:
        with warnings.catch_warnings(action="ignore"):  # They concern styles and extensions.
            yield
    except FileNotFoundError:
        raise LocalError("does not exist", field=source.name, fix="check the path") from None
    except Exception as error:  # openpyxl passes on the errors of ZIP, XML and its own validation.
        message = f"cannot be read as an Excel file: {cause_of(error)}"
        raise LocalError(message, field=source.name, fix="save it again as .xlsx or CSV") from None


def _filled_rows(sheet: Any, source: DataFile, as_shown: bool) -> Iterator[Row]:
    """Yield the rows that have content. Empty cells may reach to the sheet's edges, so they must cost little."""
    from openpyxl.cell.read_only import EMPTY_CELL

    sheet.reset_dimensions()  # Some programs declare a wrong size, which would cut the table short.
    numbered_rows = enumerate(sheet.iter_rows(), 1)
    stored_rows = filter(itemgetter(1), islice(numbered_rows, _ROWS_MAX))
    while True:
        with _reporting_damage(source):
            number, row = next(stored_rows, None) or next(numbered_rows, (0, ()))
            texts = {cell.column: _cell_text(cell, as_shown) for cell in row if cell is not EMPTY_CELL}
        if not number:
            return
        if number > _ROWS_MAX:
            raise LocalError(f"has over {_ROWS_MAX:,} rows", field=source.name, fix="save it as CSV")
        width = max((column for column, text in texts.items() if text.strip()), default=0)
        if width > COLUMNS_MAX:
            raise LocatedError(
                f"row {number}", f" has over {COLUMNS_MAX} columns", field=source.name, fix="remove some"
            )
        if width:
            yield number, [texts.get(column, "") for column in range(1, width + 1)], ""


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
