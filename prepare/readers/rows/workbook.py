"""Reads one sheet of an Excel workbook as rows of text, which then follow the rules of CSV.

A formula gives its last saved value, and an error counts as empty. A formula counts as never computed if it has no
value, or has 0 in a workbook that asks to be recalculated, as XlsxWriter saves it.
"""

from __future__ import annotations

import re
import tempfile
import threading
import warnings
from collections.abc import Hashable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager
from copy import deepcopy
from dataclasses import dataclass
from itertools import islice
from typing import IO, TYPE_CHECKING
from zipfile import ZipFile

from msgspec import UNSET

from ....common.hints import extra_command
from ....executor.data import scratch
from ....executor.limits import COLUMNS_MAX
from ....protocol.bounded_dict import BoundedDict
from ....protocol.errors import LocalError, LocatedError
from ...datasets.notes import summarize_names
from ..archives import open_archive
from ..data_file import SHEET_QUERY, DataFile, file_version, reporting_read_errors
from ..layout.cells import Row, cell_at
from ..layout.sheets import SHEET_SAMPLE_ROWS, choose_sheet
from .merged_cells import MERGES_MAX, Merges, vertical_merges
from .shared_strings import open_strings

if TYPE_CHECKING:
    from .sheet_cells import SheetCells, SheetRow, WorkbookParts

_ROWS_MAX = 1_048_576  # Excel's own limit
_CHUNK_BYTES = 1 << 20
_OLD_FORMAT = b"\xd0\xcf\x11\xe0"
_AWAITS_CALCULATION = re.compile(rb"fullCalcOnLoad=[\"'](1|true)")
_known_merges = BoundedDict[Hashable, Merges | None](2)  # By the file's version and the sheet's title.
_known_merges_lock = threading.Lock()  # A server reads files in several threads.


@dataclass(frozen=True, slots=True)
class Sheets:
    """The sheets that a user may choose from, and the one that is read."""

    names: tuple[str, ...]
    chosen: str


@dataclass(frozen=True, slots=True)
class Sheet:
    """The sheet with the table. The last four fields are complete once all rows have been read."""

    rows: Iterator[Row]
    merges: Merges
    notes: list[str]
    stored_decimals: Mapping[int, tuple[int, str]]  # For a column, the row and text of its first number such as 1.061.
    date_orders: Mapping[int, str]  # For a column of dates, "dmy" or "mdy" if the sheet shows them so.
    number_styles: Mapping[int, str]  # For a column, "duration", "percent" or "padded" if a number is shown so.


def list_sheets(source: DataFile) -> Sheets:
    """Return a workbook's visible sheets that have content, and the one that is read. Raises LocalError."""
    with _open_workbook(source) as workbook:
        chosen = workbook.choose(is_text=False)
        names = (title for title in workbook.entries if title == chosen or workbook.is_offered(title))
        return Sheets(tuple(names), chosen)


@contextmanager
def open_sheet(source: DataFile, *, is_text: bool) -> Iterator[Sheet]:
    """Open the sheet with the table. With `is_text`, numbers are rounded as it shows them. Raises LocalError."""
    with _open_workbook(source) as workbook, ExitStack() as stack:
        title = workbook.choose(is_text=is_text)
        notes = []
        others = [repr(other) for other in workbook.entries if other != title]
        if others and source.options.sheet is None:
            choice = f"to read another, add {SHEET_QUERY}NAME to the file's name"
            notes.append(f"the sheet {title!r} is read; left out: {summarize_names(others, 12)}; {choice}")
        sheet_xml, merges = stack.enter_context(workbook.open_xml(title))
        if merges is None:
            notes.append(f"over {MERGES_MAX:,} cells are merged, so each value is read in its first row only")
        sheet_merges = deepcopy(merges) or {}
        cells = workbook.cells(as_shown=is_text)

        def rows() -> Iterator[Row]:
            stored_rows = _checked_rows(workbook.rows(sheet_xml, cells), title, source)
            if source.options.hidden == "exclude":
                yield from _visible_rows(stored_rows, sheet_merges)
            else:
                yield from ((row.number, row.cells, "") for row in stored_rows)
            if places := sorted(place for place, style in cells.number_styles.items() if style == "duration"):
                letters = summarize_names(list(map(_letters, places)))
                notes.append(f"the durations in column {letters} are read as numbers of hours")

        yield Sheet(rows(), sheet_merges, notes, cells.stored_decimals, cells.date_orders, cells.number_styles)


def _checked_rows(rows: Iterator[SheetRow], title: str, source: DataFile) -> Iterator[SheetRow]:
    """Refuse what the file does not settle: hidden rows, and formulas without a result."""
    options = source.options
    row = None
    for row in rows:
        if row.number > _ROWS_MAX:
            raise LocalError(f"has over {_ROWS_MAX:,} rows", field=source.name, fix="save it as CSV")
        if len(row.cells) > COLUMNS_MAX:
            problem = f" has over {COLUMNS_MAX} columns"
            raise LocatedError(f"row {row.number}", problem, field=source.name, fix="remove some")
        if row.is_hidden or row.uncomputed_places:
            is_chosen = not options.rows or any(row.number in numbers for numbers in options.rows)
            if is_chosen and not (row.is_hidden and options.hidden == "exclude"):
                _refuse_unsettled(row, source)
        yield row
    if row is None:
        raise LocalError(f"the sheet {title!r} is empty", field=source.name, fix="choose another sheet")


def _refuse_unsettled(row: SheetRow, source: DataFile) -> None:
    options = source.options
    if row.is_hidden and not options.hidden:
        message = f"row {row.number} is hidden or filtered out, so the table is either its visible rows or all rows"
        fix = "add ?hidden=exclude to the file's name for the visible rows, or ?hidden=include for all"
        raise LocalError(message, field=source.name, fix=fix)
    for place in row.uncomputed_places:
        if options.columns is None or place in options.columns:
            message = f"cell {_letters(place)}{row.number} has a formula that was never computed"
            fix = "open and save the file in a spreadsheet program, or leave such cells out with ?rows= or ?columns="
            raise LocalError(message, field=source.name, fix=fix)


def _visible_rows(rows: Iterator[SheetRow], merges: Merges) -> Iterator[Row]:
    """Leave out the hidden rows. A merged cell that begins in one of them moves down to its first visible row."""
    waiting = dict[int, tuple[int, str]]()  # For a column: the merged cell's last row, and its value.
    for number, cells, is_hidden, _ in rows:
        if is_hidden:
            waiting |= {place: (last_row, cell_at(cells, place)) for place, last_row in merges.get(number, ())}
            continue
        for place, (last_row, text) in waiting.items():
            if last_row >= number:
                cells += [""] * (place + 1 - len(cells))
                cells[place] = text
                merges.setdefault(number, []).append((place, last_row))
        waiting.clear()
        yield number, cells, ""


def _letters(place: int) -> str:
    from openpyxl.utils import get_column_letter

    return str(get_column_letter(place + 1))


@dataclass(frozen=True, slots=True)
class _Workbook:
    source: DataFile
    archive: ZipFile
    entries: Mapping[str, str]  # From each sheet's title to its name in the archive.
    visible_titles: list[str]
    parts: WorkbookParts

    def cells(self, *, as_shown: bool) -> SheetCells:
        from .sheet_cells import SheetCells

        return SheetCells(self.parts, as_shown=as_shown)

    @contextmanager
    def open_xml(self, title: str) -> Iterator[tuple[IO[bytes], Merges | None]]:
        """Yield a sheet's XML and its merged cells.

        Those are listed after the rows, so the first reading of a file unpacks the whole sheet into a temporary file.
        Later ones know them, and unpack only the rows that they need.
        """
        key = file_version(self.source.path), title
        with _reporting_damage(self.source):
            packed_xml = self.archive.open(self.entries[title])
        with packed_xml, tempfile.TemporaryFile(dir=scratch.folder()) as file:
            if (known_merges := _known_merges.get(key, UNSET)) is not UNSET:
                yield packed_xml, known_merges
                return
            with _reporting_damage(self.source):
                while chunk := packed_xml.read(_CHUNK_BYTES):
                    try:
                        file.write(chunk)
                        file.flush()
                    except OSError as error:
                        raise scratch.no_space_error(error, self.archive.getinfo(packed_xml.name).file_size) from None
                file.seek(0)
                merges = vertical_merges(file)
            with _known_merges_lock:
                _known_merges[key] = merges
            file.seek(0)
            yield file, merges

    def rows(self, sheet_xml: IO[bytes], cells: SheetCells) -> Iterator[SheetRow]:
        with _reporting_damage(self.source):
            yield from cells.rows(sheet_xml)
            self.parts.strings.check_rest()

    def is_offered(self, title: str) -> bool:
        return title in self.visible_titles and bool(self._sample(title, 1))

    def choose(self, *, is_text: bool) -> str:
        """Return the title of the sheet that the options name, or else of the visible one with the table."""
        name = self.source.options.sheet
        if name is None and len(self.visible_titles) == 1:
            return self.visible_titles[0]
        if name is None:
            name = choose_sheet(((title, self._sample(title)) for title in self.visible_titles), is_text)
        if name is None:
            raise LocalError("is empty", field=self.source.name, fix="give a table with a header")
        for title in self.entries:
            if title.casefold() == name.casefold():  # Excel also ignores case in these names.
                return title
        titles = summarize_names(list(map(repr, self.entries)), 12)
        raise LocalError(f"has no sheet {name[:60]!r}", field=self.source.name, fix=f"it has {titles}")

    def _sample(self, title: str, count: int = SHEET_SAMPLE_ROWS) -> list[Row]:
        with _reporting_damage(self.source), self.archive.open(self.entries[title]) as sheet_xml:
            rows = islice(self.cells(as_shown=False).rows(sheet_xml), count)
            return [(row.number, row.cells[:COLUMNS_MAX], "") for row in rows]


@contextmanager
def _open_workbook(source: DataFile) -> Iterator[_Workbook]:
    """Read all but the sheets. `load_workbook` would parse each sheet that does not declare its size."""
    try:
        from openpyxl.reader.excel import ExcelReader
        from openpyxl.styles.numbers import BUILTIN_FORMATS, BUILTIN_FORMATS_MAX_SIZE
        from openpyxl.styles.stylesheet import apply_stylesheet
        from openpyxl.xml.constants import SHARED_STRINGS
    except ImportError:
        raise LocalError("Excel files need openpyxl", field=source.name, fix=extra_command("data")) from None
    from .sheet_cells import WorkbookParts

    with _reporting_damage(source):
        file = source.path.open("rb")
    with file, ExitStack() as stack:
        if file.peek(4).startswith(_OLD_FORMAT):
            fix = "save it as .xlsx without a password, or as CSV"
            raise LocalError("has a password, or the format of Excel 2003", field=source.name, fix=fix)
        try:
            open_archive(source.path).close()
        except LocalError as error:
            raise error.for_field(source.name) from None
        with _reporting_damage(source), warnings.catch_warnings(action="ignore"):  # They concern styles.
            reader = ExcelReader(file, read_only=True, keep_links=False)
            reader.read_manifest()
            stack.callback(reader.archive.close)
            strings_part = reader.package.find(SHARED_STRINGS)
            strings_xml = strings_part and stack.enter_context(reader.archive.open(strings_part.PartName[1:]))
            reader.read_workbook()
            book = reader.wb
            apply_stylesheet(reader.archive, book)
            formats = BUILTIN_FORMATS | dict(enumerate(book._number_formats, BUILTIN_FORMATS_MAX_SIZE))
            parts = WorkbookParts(
                stack.enter_context(open_strings(strings_xml)),
                [formats.get(style.numFmtId, "General") for style in book._cell_styles],
                book.epoch,
                _AWAITS_CALCULATION.search(reader.archive.read(reader.parser.workbook_part_name)) is not None,
            )
            sheets = [
                (sheet, relation.target)
                for sheet, relation in reader.parser.find_sheets()
                if relation.Type.endswith("/worksheet") and relation.target in reader.valid_files
            ]
        entries = {sheet.name: entry for sheet, entry in sheets}
        visible_titles = [sheet.name for sheet, _ in sheets if sheet.state == "visible"]
        yield _Workbook(source, reader.archive, entries, visible_titles, parts)


def _reporting_damage(source: DataFile) -> AbstractContextManager[None]:
    # ZIP, XML and openpyxl's own validation each have their errors.
    problem = "cannot be read as an Excel file"
    return reporting_read_errors(source.name, (Exception,), "save it again as .xlsx or CSV", problem)
