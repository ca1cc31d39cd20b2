"""Reads CSV files, inferring each column's type from its cells.

A file is read at least twice, in pieces: first for types and class names, then for values. A cell is a number, a
missing value, or text, which becomes a class. Malformed numbers are rejected, because they would silently become
classes. Unnamed columns are dropped if they are empty or are a pandas index.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.tensors import Array
from ...executor.limits import CLASS_NAME_MAX_CHARS, CLASSES_MAX, TABLE_CLASSES_MAX
from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ..datasets.cell_values import is_missing_number
from ..datasets.class_checks import date_note
from ..datasets.notes import summarize_names
from .csv_records import CsvFile, open_csv
from .labels import are_quantities, not_a_number, spelling_note
from .values import Classes, class_names

_GROUPED = {mark: re.compile(rf"[+-]?[1-9]\d{{0,2}}\{mark}\d{{3}}") for mark in ",."}
"""Matches numbers such as 1,200 and 1.200, whose separator could mark either decimals or thousands."""
_TYPESET = str.maketrans("\N{MINUS SIGN}\N{FULLWIDTH HYPHEN-MINUS}\N{FULLWIDTH FULL STOP}", "--.")
_WHOLE_MAX_CHARS = 18
_NUMBER_SAMPLE_SIZE = (
    100  # The number of distinct numbers sampled per column, to compare with its count of distinct texts.
)


def csv_pieces(
    path: Path, keep: Collection[str] | None = None, categorical: Collection[str] = (), target: str | None = None
) -> Iterator[Columns]:
    """Yield a file's columns, or only those in `keep`. Columns in `categorical` are always read as classes."""
    file = open_csv(path, [*(keep or ()), *filter(None, [target])])
    if missing := [name for name in keep or () if name not in file.names]:
        next(file.pieces([]), None)  # If a title was taken for the header, the rows below it show that.
        fix = f"it has {shortened(', '.join(filter(None, file.names)), 200)}"
        raise LocalError(f"has no column {missing[0]!r}", field=str(path), fix=fix)
    columns = [
        _Column(str(path), name, place, file.delimiter != ",", is_text=name in categorical)
        for place, name in enumerate(file.names)
        if keep is None or name in keep
    ]
    quote_notes = _scan(file, columns)
    columns = [column for column in columns if column.name]
    decimal_commas = any(column.marks[","].is_decimal for column in columns if not column.text_count)
    mixed_columns = [column for column in columns if column.decide_type(decimal_commas, file.delimiter)]
    if mixed_columns:
        _scan(file, mixed_columns)  # their numbers are class names too
    classes = {column.name: column.number_classes() for column in columns if column.is_text}
    notes = (*file.notes, *quote_notes, *(note for column in columns for note in column.notes()))
    notes += tuple(note for name in classes if name not in categorical for note in date_note(name, classes[name]))
    for lines, cells_by_column in file.pieces([column.place for column in columns]):
        arrays = {column.name: column.values(cells) for column, cells in zip(columns, cells_by_column, strict=True)}
        yield Columns(arrays, str(path), classes, np.array(lines, np.int64), in_lines=True, notes=notes)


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
            raise LocalError(message, field=str(file.path), fix="choose columns with inputs=[…] (--columns)")
    return [f"{summarize_names([f'line {line}' for line in lines])}: {note}" for note, lines in lines_by_note.items()]


@dataclass(slots=True)
class _SeparatorEvidence:
    """Evidence of how a column's numbers use one separator, the comma or the point."""

    is_decimal: bool = False  # whether it was certainly a decimal point somewhere
    first_ambiguous: tuple[int, str] | None = None  # the first line and cell where it could also group thousands
    has_final_zero: bool = False  # whether such a cell ends with 0, as a decimal does only in a fixed format


@dataclass(slots=True)
class _Column:
    """Infers a column's type from all its cells, and then converts the cells to that type."""

    source: str
    name: str
    place: int
    allows_decimal_comma: bool  # Whether decimal commas are possible, which they are not if commas delimit cells.
    is_text: bool
    number_count: int = 0
    text_count: int = 0  # cells that are neither numbers nor missing
    all_integers: bool = True
    has_integers: bool = False
    marks: dict[str, _SeparatorEvidence] = field(
        default_factory=lambda: {",": _SeparatorEvidence(), ".": _SeparatorEvidence()}
    )
    number_sample: set[str] = field(default_factory=set)
    texts: dict[str, int] = field(default_factory=dict)  # Maps each text to its first line.
    labels: dict[str, int] = field(default_factory=dict)

    def observe(self, cells: Sequence[str], lines: Sequence[int]) -> None:
        """Update the type evidence with some cells and their line numbers."""
        if not self.is_text and self._all_plain(cells):
            self.number_count += len(cells)
            if len(self.number_sample) < _NUMBER_SAMPLE_SIZE:
                self.number_sample.update(cells[:_NUMBER_SAMPLE_SIZE])
            return
        first_lines = dict(zip(reversed(cells), reversed(lines), strict=True))
        for cell, count in Counter(cells).items():  # in the order in which they first appear
            if not self.is_text and self._is_number(cell):
                self._observe_number(cell, count, first_lines[cell])
                continue
            if len(cell) > CLASS_NAME_MAX_CHARS:
                class_names({cell}, self.name, self.source)  # Raise now, before more long texts accumulate.
            self.all_integers = False
            self.text_count += 0 if is_missing_number(cell) else count
            if len(self.texts) <= CLASSES_MAX:
                self.texts[cell] = min(first_lines[cell], self.texts.get(cell, first_lines[cell]))

    def _all_plain(self, cells: Sequence[str]) -> bool:
        """Return whether all cells are plain Python numbers, and if so record their type. This is the fast path."""
        text = "".join(cells)
        if "_" in text or "," in text or ("." in text and not self.marks["."].is_decimal):
            return False
        try:
            list(map(float, cells))
        except ValueError:
            return False
        is_integer = _are_whole(text, cells)
        self.all_integers = self.all_integers and is_integer
        self.has_integers = self.has_integers or is_integer
        return True

    def _observe_number(self, cell: str, count: int, line: int) -> None:
        is_integer = _are_whole(cell, [cell])
        self.number_count += count
        self.all_integers = self.all_integers and is_integer
        self.has_integers = self.has_integers or is_integer
        if len(self.number_sample) < _NUMBER_SAMPLE_SIZE:
            self.number_sample.add(cell)
        for mark, evidence in self.marks.items():
            if mark in cell:
                if _GROUPED[mark].fullmatch(cell):
                    evidence.first_ambiguous = evidence.first_ambiguous or (line, cell)
                    evidence.has_final_zero = evidence.has_final_zero or cell.endswith("0")
                else:
                    evidence.is_decimal = True

    def _is_number(self, cell: str) -> bool:
        try:
            self._number(cell)
        except ValueError:
            return False
        return True

    def _number(self, cell: str) -> float:
        if "_" in cell:
            raise ValueError("Python would read 1_2 as 12")
        cell = cell.translate(_TYPESET)
        return float(cell.replace(",", ".") if self.allows_decimal_comma else cell)

    def decide_type(self, decimal_commas: bool, delimiter: str) -> bool:
        """Choose between numbers and classes, and return whether the column must be scanned again as text.

        `decimal_commas` says whether the file is known to use decimal commas. Raises LocalError if the column is
        ambiguous.
        """
        if self.is_text:
            return False
        if self.text_count:
            mostly_numeric = self.number_count > 0 and self.text_count <= self.number_count // 10
            if mostly_numeric or are_quantities([*self.number_sample, *self.texts]):
                cell = next(text for text in self.texts if not is_missing_number(text))
                raise not_a_number(self.source, self.name, cell, f"line {self.texts[cell]}")
            self.is_text = True
            return self.number_count > 0
        suspected = {",": True, ".": decimal_commas or (delimiter == ";" and self.has_integers)}
        for mark, evidence in self.marks.items():
            if evidence.first_ambiguous and not evidence.is_decimal and suspected[mark]:
                (line, cell) = evidence.first_ambiguous
                separator_name = "comma" if mark == "," else "point"
                message = (
                    f"column {self.name!r} has {cell!r} in line {line}: is its {separator_name} the decimal point?"
                )
                fix = f"write {cell}0 if it is, and {cell.replace(mark, '')} in all such cells if it is not"
                raise LocalError(message, field=self.source, fix=fix)
        return False

    def number_classes(self) -> Classes:
        """Assign an index to each class, and return the class names in index order."""
        labels = class_names(set(self.texts), self.name, self.source)
        self.labels = {label: number for number, label in enumerate(labels)}
        return labels

    def notes(self) -> list[str]:
        """Return a note on classes that are spelt in several ways, or on points that seem to group thousands."""
        if self.is_text:
            return spelling_note(self.name, self.texts, lambda text: f"line {self.texts[text]}")
        point = self.marks["."]
        if not (point.first_ambiguous and point.has_final_zero and self.has_integers) or point.is_decimal:
            return []
        line, cell = point.first_ambiguous
        return [f"column {self.name!r} has {cell!r} in line {line}: if its points group thousands, remove them"]

    def values(self, cells: Sequence[str]) -> Array:
        """Convert cells to the column's type. Missing numbers become NaN."""
        if self.is_text:
            return np.array([self.labels[cell] for cell in cells], np.int64)
        if self.all_integers:
            return np.array(list(map(int, cells)), np.int64)
        try:
            numbers = list(map(float, cells))
        except ValueError:
            numbers = [math.nan if is_missing_number(cell) else self._number(cell) for cell in cells]
        with np.errstate(over="ignore"):  # infinity is refused later, by its line
            return np.array(numbers).astype(np.float32)


def _are_whole(text: str, cells: Sequence[str]) -> bool:
    """Return whether all cells are integers that fit in 64 bits. `text` is their concatenation."""
    return text.replace("-", "").replace("+", "").isdecimal() and max(map(len, cells)) <= _WHOLE_MAX_CHARS
