"""Reads CSV files, inferring each column's type from its cells.

A file is read at least twice, in pieces: first for types and class names, then for values. A cell is a number, a
missing value, or text, which becomes a class. `number_formats` decides how a column writes its numbers. Malformed
numbers are rejected, because they would silently become classes. Unnamed columns are dropped if they are empty or are
a pandas index.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, partial
from itertools import chain, islice

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.tensors import Array
from ...executor.limits import CLASS_NAME_MAX_CHARS, CLASSES_MAX, TABLE_CLASSES_MAX
from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ..datasets.cell_numbers import WHOLE_MAX_CHARS
from ..datasets.cell_values import is_missing_number
from ..datasets.class_checks import date_note
from ..datasets.date_columns import has_unclear_dates, may_begin_with_year, shown_order
from ..datasets.locales import date_order_in
from ..datasets.notes import summarize_names
from ..datasets.number_formats import (
    Cell,
    FileEvidence,
    NumberEvidence,
    NumberFormat,
    NumberReading,
    TrainedFormats,
    common_decimal_mark,
    dash_note,
)
from ..datasets.table_columns import TableColumns, trained_formats
from .csv_records import CsvFile, open_csv
from .data_file import DataFile
from .excel_cell_types import number_positions
from .labels import NumberColumn, are_quantities, read_as_numbers, spelling_note
from .values import Classes, class_names

_NUMBER_SAMPLE_SIZE = 100  # The distinct numbers sampled per column, to compare with its count of distinct texts.
_DISPLAYED_SAMPLE_SIZE = 1_000
_SAMPLED_PIECES = 2
_UNCLEAR_POINT = re.compile(r"-?[1-9]\d{0,2}\.\d{3}")
_BARE_NUMBER = re.compile(r"[-+−－]?(\d*[.,．]?\d*(e[-+−]?\d+)?|nan|inf|infinity)", re.IGNORECASE)


def csv_pieces(
    source: DataFile,
    keep: Collection[str] | None = None,
    categorical: Collection[str] = (),
    target: str | None = None,
    earlier_formats: TrainedFormats | None = None,
) -> Iterator[Columns]:
    """Yield a file's columns, or only those in `keep`. Columns in `categorical` are always read as classes."""
    trained = {**(earlier_formats or {}), **trained_formats()}
    file = open_csv(source, [*(keep or ()), *filter(None, [target])])
    if missing := [name for name in keep or () if name not in file.names]:
        next(file.pieces([]), None)  # If a title was taken for the header, the rows below it show that.
        fix = f"it has {shortened(', '.join(filter(None, file.names)), 200)}"
        raise LocalError(f"has no column {missing[0]!r}", field=source.name, fix=fix)
    columns = [
        _Column(source.name, name, place, is_text=name in categorical)
        for place, name in enumerate(file.names)
        if keep is None or name in keep
    ]
    quote_notes = _scan(file, columns)
    columns = [column for column in columns if column.name]
    mixed_columns = [column for column in columns if column.decide_type(column.name in trained)]
    conventions = _Conventions(file, columns)
    formats = conventions.decide_numbers(trained)
    if mixed_columns:
        _scan(file, mixed_columns)  # their numbers are class names too
    classes = {column.name: column.number_classes() for column in columns if column.is_text}
    place_word = _place_word(file)
    notes = (*file.notes, *quote_notes, *(note for column in columns for note in column.notes(place_word)))
    notes += tuple(dash_note({column.name: column.reading for column in columns if column.reading}))
    notes += tuple(note for name in classes if name not in categorical for note in date_note(name, classes[name]))
    date_order = conventions.date_order()
    for lines, cells_by_column in file.pieces([column.place for column in columns]):
        arrays = {column.name: column.values(cells) for column, cells in zip(columns, cells_by_column, strict=True)}
        places = np.array(lines, np.int64)
        yield TableColumns(
            arrays,
            source.name,
            classes,
            places,
            in_lines=True,
            notes=notes,
            number_formats=formats,
            date_order=date_order,
            takes_options=True,
        )


def _place_word(file: CsvFile) -> str:
    return "row" if file.is_workbook else "line"


def _scan(file: CsvFile, columns: Sequence[_Column]) -> list[str]:
    """Show every cell to its column, and return notes on the rows whose quotes are doubtful."""
    lines_by_note = dict[str, list[int]]()
    for lines, cells_by_column in file.pieces([column.place for column in columns], lines_by_note):
        for column, cells in zip(columns, cells_by_column, strict=True):
            column.observe(cells, lines)
            if (
                not column.name
                and (column.text_count or column.number_count)
                and not (column.place == 0 and column.all_integers)
            ):
                raise file.unnamed_column_error(column.place)
        if sum(len(column.texts) for column in columns) > TABLE_CLASSES_MAX:
            message = f"has more than {TABLE_CLASSES_MAX} distinct text values"
            raise LocalError(message, field=file.source.name, fix="choose columns with inputs=[…] (--columns)")
    return [f"{summarize_names([f'line {line}' for line in lines])}: {note}" for note, lines in lines_by_note.items()]


@dataclass
class _Conventions:
    """Finds a file's decimal mark and order of dates, for the columns that do not show theirs."""

    file: CsvFile
    columns: Sequence[_Column]

    def decide_numbers(self, trained: TrainedFormats) -> dict[str, NumberFormat]:
        """Settle how each column of numbers is read, and return the formats that a run must store."""
        file = self.file
        delimiter = "" if file.is_workbook else file.delimiter
        evidence = FileEvidence(
            file.source.name,
            locate=lambda cell: f"{_place_word(file)} {cell.line}",
            delimiter=delimiter,
            locale=file.locale,
            is_workbook=file.is_workbook,
            decimal_mark=lambda: self.decimal_mark,
        )
        columns = [column for column in self.columns if not column.is_text]
        evidence_by_column = {column.name: column.evidence for column in columns}
        stored_names = self._stored_number_names(columns) if file.is_workbook else set()
        number_columns = dict[str, NumberColumn]()
        for column in columns:
            column_file = evidence.for_column(column.name, trained, evidence_by_column)
            column_file = replace(
                column_file,
                is_stored_number=column.name in stored_names,
                find_stored_number=partial(self._first_stored_number, column),
            )
            number_columns[column.name] = column.evidence, [*column.number_sample, *column.texts], column_file
        readings = read_as_numbers(number_columns)
        formats = {}
        for column in columns:
            column.reading = readings[column.name]
            # Between semicolons, even a decimal point could be taken for a separator of thousands.
            if column.reading.format != NumberFormat() or (delimiter == ";" and self.decimal_mark == "."):
                formats[column.name] = column.reading.format
        return formats

    def _stored_number_names(self, columns: Sequence[_Column]) -> set[str]:
        """Return the columns of a workbook in which a cell such as `1.061` is a number, and not a text."""
        positions = {
            column.name: (cell.line, self.file.layout.places[column.place])
            for column in columns
            if (cell := column.evidence.unclear_point) and column.evidence.decimal_marks != {"."}
        }
        numbers = number_positions(self.file.source, set(positions.values()))
        return {name for name, position in positions.items() if position in numbers}

    def _first_stored_number(self, column: _Column) -> Cell | None:
        """Return a workbook's first stored number in a column that a decimal comma would make 1,000 times larger."""
        if not self.file.is_workbook:
            return None
        cells = {
            (line, self.file.layout.places[column.place]): Cell(text, line)
            for lines, (texts,) in self.file.pieces([column.place])
            for line, text in zip(lines, texts, strict=True)
            if _UNCLEAR_POINT.fullmatch(text)
        }
        positions = number_positions(self.file.source, cells)
        return cells[min(positions)] if positions else None

    @cached_property
    def decimal_mark(self) -> str:
        mark = common_decimal_mark(column.evidence for column in self.columns if not column.is_text)
        if not any(column.evidence.decimal_marks for column in self.columns if not column.is_text):
            mark = common_decimal_mark(map(NumberEvidence.of, self._other_columns))
        return "" if self.file.is_workbook and mark == "." else mark  # Stored numbers say nothing about typed ones.

    def date_order(self) -> str:
        """Return the order for dates such as 03/04/2024, or "" if there are none or nothing tells it."""
        if not any(has_unclear_dates(column.texts) for column in self.columns if column.is_text):
            return ""
        if self.file.locale:
            return date_order_in(self.file.locale)
        all_columns = [*(column.texts for column in self.columns if column.is_text), *self._other_columns]
        if orders := set(map(shown_order, all_columns)) - {""}:
            has_points = any(has_unclear_dates(column.texts, ".") for column in self.columns if column.is_text)
            # Dates with points begin with the day, also beside American ones.
            return orders.pop() if len(orders) == 1 and not (has_points and "mdy" in orders) else ""
        if any(may_begin_with_year(cell) for cells in all_columns for cell in islice(cells, _NUMBER_SAMPLE_SIZE)):
            return ""
        return "dmy" if self.decimal_mark == "," or (self.file.delimiter == ";" and not self.decimal_mark) else ""

    @cached_property
    def _other_columns(self) -> list[set[str]]:
        """The first distinct cells of the columns that are not read, so that a choice of columns changes no value."""
        places = sorted(set(range(len(self.file.names))) - {column.place for column in self.columns})
        pieces = islice(self.file.pieces(places), _SAMPLED_PIECES if places else 0)
        return [set(chain(*parts)) for parts in zip(*(columns for _, columns in pieces), strict=True)]


@dataclass(slots=True)
class _Column:
    """Infers a column's type from all its cells, and then converts the cells to that type."""

    source: str
    name: str
    place: int
    is_text: bool
    number_count: int = 0  # cells that are numbers without a unit
    text_count: int = 0  # cells that are neither such numbers nor missing
    all_integers: bool = True
    evidence: NumberEvidence = field(default_factory=NumberEvidence)
    reading: NumberReading | None = None
    displayed_count: int = 0  # distinct numbers with units or separators that `texts` has
    missing_texts: set[str] = field(default_factory=set)
    number_sample: set[str] = field(default_factory=set)
    texts: dict[str, int] = field(default_factory=dict)  # Maps each text to its first line.
    labels: dict[str, int] = field(default_factory=dict)

    def observe(self, cells: Sequence[str], lines: Sequence[int]) -> None:
        """Update the type evidence with some cells and their line numbers."""
        if not self.is_text and self._all_plain(cells, lines):
            self.number_count += len(cells)
            if len(self.number_sample) < _NUMBER_SAMPLE_SIZE:
                self.number_sample.update(cells[:_NUMBER_SAMPLE_SIZE])
            return
        first_lines = dict(zip(reversed(cells), reversed(lines), strict=True))
        for cell, count in Counter(cells).items():  # in the order in which they first appear
            if cell in self.texts:
                self.text_count += count * (cell not in self.missing_texts)
            elif not self.is_text and self.evidence.observe(cell, first_lines[cell]):
                self._observe_number(cell, count, first_lines[cell])
            else:
                self._observe_text(cell, count, first_lines[cell])

    def _all_plain(self, cells: Sequence[str], lines: Sequence[int]) -> bool:
        """Return whether all cells are plain Python numbers, and if so record their kinds. This is the fast path."""
        text = "".join(cells)
        if "_" in text or "," in text or ("." in text and "." not in self.evidence.decimal_marks):
            return False
        try:
            list(map(float, cells))
        except ValueError:
            return False
        are_whole = _are_whole(text, cells)
        self.all_integers = self.all_integers and are_whole
        if not are_whole and "." not in text:
            return False
        for cell in (max(cells, key=len), max(cells)) if are_whole else (max(cells),):  # They stand for the others.
            self.evidence.observe(cell, lines[cells.index(cell)])
        return True

    def _observe_number(self, cell: str, count: int, line: int) -> None:
        self.all_integers = self.all_integers and _are_whole(cell, [cell])
        if _BARE_NUMBER.fullmatch(cell):
            self.number_count += count
            if len(self.number_sample) < _NUMBER_SAMPLE_SIZE:
                self.number_sample.add(cell)
        elif self.displayed_count < _DISPLAYED_SAMPLE_SIZE:  # It may yet be a class, such as 2a beside A and B.
            self.displayed_count += 1
            self._observe_text(cell, count, line)
        else:
            self.text_count += count

    def _observe_text(self, cell: str, count: int, line: int) -> None:
        if len(cell) > CLASS_NAME_MAX_CHARS:
            class_names({cell}, self.name, self.source)  # Raise now, before more long texts accumulate.
        self.all_integers = False
        if is_missing_number(cell):
            self.missing_texts.add(cell)
        else:
            self.text_count += count
        if len(self.texts) <= CLASSES_MAX:
            self.texts[cell] = line

    def decide_type(self, had_numbers: bool) -> bool:
        """Choose between numbers and classes, and return whether the column must be scanned again as text."""
        if self.is_text or not self.text_count:
            return False
        mostly_numeric = self.number_count > 0 and self.text_count <= self.number_count // 10
        was_numeric = had_numbers and self.evidence.first_text is None
        if (
            mostly_numeric
            or was_numeric
            or self.evidence.are_amounts
            or are_quantities([*self.number_sample, *self.texts])
        ):
            return False
        self.is_text = True
        return self.number_count > 0 or self.displayed_count == _DISPLAYED_SAMPLE_SIZE

    def number_classes(self) -> Classes:
        """Assign an index to each class, and return the class names in index order."""
        labels = class_names(set(self.texts), self.name, self.source)
        self.labels = {label: number for number, label in enumerate(labels)}
        return labels

    def notes(self, place_word: str) -> list[str]:
        """Return a note on classes that are spelt in several ways, or those on how the numbers are read."""
        if self.reading is None:
            return spelling_note(self.name, self.texts, lambda text: f"{place_word} {self.texts[text]}")
        return self.reading.notes

    def values(self, cells: Sequence[str]) -> Array:
        """Convert cells to the column's type. Missing numbers become NaN."""
        if self.reading is None:
            return np.array([self.labels[cell] for cell in cells], np.int64)
        if self.all_integers:
            return np.array(list(map(int, cells)), np.int64)
        numbers = self.reading.values(cells)
        if self.reading.is_whole:
            return np.array(numbers, np.int64)
        with np.errstate(over="ignore"):  # infinity is refused later, by its line
            return np.array(numbers).astype(np.float32)


def _are_whole(text: str, cells: Sequence[str]) -> bool:
    """Return whether all cells are integers that fit in 64 bits. `text` is their concatenation."""
    return text.replace("-", "").replace("+", "").isdecimal() and max(map(len, cells)) <= WHOLE_MAX_CHARS
