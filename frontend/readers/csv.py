"""CSV files as people's programs write them: the header names the columns, and each column's own cells say its type.

A file is read at least twice, piece by piece: first for types and class names, then for the values. Cells are numbers,
missing, or texts, which become classes. What is nearly a number is refused, since a class made of it would be learnt
silently. Columns without a name are left out if they are empty, or an index that pandas has added.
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
from ..datasets.class_checks import date_note
from .csv_records import CsvFile, open_csv
from .labels import MISSING, are_quantities, not_a_number, spelling_note
from .values import Classes, class_names

_GROUPED = {mark: re.compile(rf"[+-]?[1-9]\d{{0,2}}\{mark}\d{{3}}") for mark in ",."}
"""1,200 and 1.200: the mark may be a decimal point, or group thousands."""
_TYPESET = str.maketrans("\N{MINUS SIGN}\N{FULLWIDTH HYPHEN-MINUS}\N{FULLWIDTH FULL STOP}", "--.")
_WHOLE_MAX_CHARS = 18
_NUMBERS_KEPT = 100  # different ones of a column, to weigh them against its texts


def csv_pieces(
    path: Path, keep: Collection[str] | None = None, categorical: Collection[str] = (), target: str | None = None
) -> Iterator[Columns]:
    """The columns of a file, or those named in `keep`. Those in `categorical` are classes, whatever they look like."""
    file = open_csv(path, [*(keep or ()), *filter(None, [target])])
    if missing := [name for name in keep or () if name not in file.names]:
        fix = f"it has {shortened(', '.join(filter(None, file.names)), 200)}"
        raise LocalError(f"has no column {missing[0]!r}", field=str(path), fix=fix)
    columns = [
        _Column(str(path), name, place, file.delimiter != ",", is_text=name in categorical)
        for place, name in enumerate(file.names)
        if keep is None or name in keep
    ]
    _survey(file, columns)
    columns = [column for column in columns if column.name]
    decimal_commas = any(column.marks[","].is_decimal for column in columns if not column.odd)
    mixed = [column for column in columns if column.settle(decimal_commas, file.delimiter)]
    if mixed:
        _survey(file, mixed)  # their numbers are class names too
    classes = {column.name: column.number_classes() for column in columns if column.is_text}
    notes = (*file.notes, *(note for column in columns if column.is_text for note in column.notes()))
    notes += tuple(note for name in classes if name not in categorical for note in date_note(name, classes[name]))
    for lines, found in file.pieces([column.place for column in columns]):
        arrays = {column.name: column.values(cells) for column, cells in zip(columns, found, strict=True)}
        yield Columns(arrays, str(path), classes, np.array(lines, np.int64), in_lines=True, notes=notes)


def _survey(file: CsvFile, columns: Sequence[_Column]) -> None:
    for lines, found in file.pieces([column.place for column in columns]):
        for column, cells in zip(columns, found, strict=True):
            column.look(cells, lines)
            if not column.name and (column.odd or column.numbers) and not (column.place == 0 and column.whole):
                raise file.unnamed(column.place)
        if sum(len(column.texts) for column in columns) > TABLE_CLASSES_MAX:
            message = f"has more than {TABLE_CLASSES_MAX} distinct text values"
            raise LocalError(message, field=str(file.path), fix="choose columns with inputs=[…] (--columns)")


@dataclass(slots=True)
class _Mark:
    """What the numbers of a column show about the comma, or about the point."""

    is_decimal: bool = False  # whether it was certainly a decimal point somewhere
    doubtful: tuple[int, str] | None = None  # the first line and cell where it could also group thousands


@dataclass(slots=True)
class _Column:
    """What is known of a column's type: first from looking at all its cells, then settled."""

    source: str
    name: str
    place: int
    comma: bool  # whether a comma may stand for the decimal point: not where it separates cells
    is_text: bool
    numbers: int = 0
    odd: int = 0  # cells that are neither numbers nor missing
    whole: bool = True
    some_whole: bool = False
    marks: dict[str, _Mark] = field(default_factory=lambda: {",": _Mark(), ".": _Mark()})
    some_numbers: set[str] = field(default_factory=set)
    texts: dict[str, int] = field(default_factory=dict)  # each with its first line
    labels: dict[str, int] = field(default_factory=dict)

    def look(self, cells: Sequence[str], lines: Sequence[int]) -> None:
        """Learn from some cells."""
        if not self.is_text and self._all_plain(cells):
            self.numbers += len(cells)
            if len(self.some_numbers) < _NUMBERS_KEPT:
                self.some_numbers.update(cells[:_NUMBERS_KEPT])
            return
        first_lines = dict(zip(reversed(cells), reversed(lines), strict=True))
        for cell, count in Counter(cells).items():  # in the order in which they first appear
            if not self.is_text and self._is_number(cell):
                self._look_at_number(cell, count, first_lines[cell])
                continue
            if len(cell) > CLASS_NAME_MAX_CHARS:
                class_names({cell}, self.name, self.source)  # refuses it before there are more
            self.whole = False
            self.odd += 0 if cell.lower() in MISSING else count
            if len(self.texts) <= CLASSES_MAX:
                self.texts[cell] = min(first_lines[cell], self.texts.get(cell, first_lines[cell]))

    def _all_plain(self, cells: Sequence[str]) -> bool:
        """The same as looking at each, many times faster, where all are numbers as Python writes them."""
        text = "".join(cells)
        if "_" in text or "," in text or (self.comma and "." in text and not self.marks["."].is_decimal):
            return False
        try:
            list(map(float, cells))
        except ValueError:
            return False
        whole = _are_whole(text, cells)
        self.whole, self.some_whole = self.whole and whole, self.some_whole or whole
        return True

    def _look_at_number(self, cell: str, count: int, line: int) -> None:
        whole = _are_whole(cell, [cell])
        self.numbers += count
        self.whole, self.some_whole = self.whole and whole, self.some_whole or whole
        if len(self.some_numbers) < _NUMBERS_KEPT:
            self.some_numbers.add(cell)
        for mark, found in self.marks.items():
            if self.comma and mark in cell:
                if _GROUPED[mark].fullmatch(cell):
                    found.doubtful = found.doubtful or (line, cell)
                else:
                    found.is_decimal = True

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
        return float(cell.replace(",", ".") if self.comma else cell)

    def settle(self, decimal_commas: bool, delimiter: str) -> bool:
        """Decide between numbers and classes; whether the column has to be surveyed again, as text. Raises LocalError
        where it could be misread. `decimal_commas`: whether the file certainly has some."""
        if self.is_text:
            return False
        if self.odd:
            few = self.numbers > 0 and self.odd <= self.numbers // 10
            if few or are_quantities([*self.some_numbers, *self.texts]):
                cell = next(text for text in self.texts if text.lower() not in MISSING)
                raise not_a_number(self.source, self.name, cell, f"line {self.texts[cell]}")
            self.is_text = True
            return self.numbers > 0
        suspected = {",": True, ".": decimal_commas or (delimiter == ";" and self.some_whole)}
        for mark, found in self.marks.items():
            if found.doubtful and not found.is_decimal and suspected[mark]:
                (line, cell) = found.doubtful
                called = "comma" if mark == "," else "point"
                message = f"column {self.name!r} has {cell!r} in line {line}: is its {called} the decimal point?"
                fix = f"write {cell}0 if it is, and {cell.replace(mark, '')} in all such cells if it is not"
                raise LocalError(message, field=self.source, fix=fix)
        return False

    def number_classes(self) -> Classes:
        """The names of its classes, in the order of their numbers."""
        labels = class_names(set(self.texts), self.name, self.source)
        self.labels = {label: number for number, label in enumerate(labels)}
        return labels

    def notes(self) -> list[str]:
        return spelling_note(self.name, self.texts, lambda text: f"line {self.texts[text]}")

    def values(self, cells: Sequence[str]) -> Array:
        """Cells in the type that was settled; a missing number is NaN."""
        if self.is_text:
            return np.array([self.labels[cell] for cell in cells], np.int64)
        if self.whole:
            return np.array(list(map(int, cells)), np.int64)
        try:
            numbers = list(map(float, cells))
        except ValueError:
            numbers = [math.nan if cell.lower() in MISSING else self._number(cell) for cell in cells]
        with np.errstate(over="ignore"):  # infinity is refused later, by its line
            return np.array(numbers).astype(np.float32)


def _are_whole(text: str, cells: Sequence[str]) -> bool:
    """Whether numbers are written without a point, and fit 64 bits; `text` is all of them together."""
    return text.replace("-", "").replace("+", "").isdecimal() and max(map(len, cells)) <= _WHOLE_MAX_CHARS
