"""Decides how a column writes its numbers: with which decimal mark, which unit and which markers for gaps.

Most cells have one reading. `1.200` has two, so the first of these that tells them apart decides for its column:

1. Another cell of the column, such as `0.5` or `1.200,50`.
2. The file's format or its user: a workbook stores numbers with a point, and a source can name its locale.
3. The training file, when the file is read for validation or for a prediction.
4. The file's other columns.
5. The column's habits, but only with a currency or between semicolons. Decimals either have a fixed length or lose
   their final zeros, so `950` beside `1.200` suggests thousands. That is a guess, and gets a note.

Otherwise the point begins the decimals, with a note if something speaks against that.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Literal, NamedTuple

import msgspec

from ...protocol.errors import LocalError
from .cell_numbers import NumberKind, is_flag, number_kind
from .cell_values import is_gap_marker, is_missing_number, number_of, split_number, split_scale
from .locales import decimal_mark_of, is_currency
from .notes import summarize_names

_KINDS_MAX = 256
_CODES_MAX = 10
_OTHER_MARK = {".": ",", ",": "."}
_MARK_NAMES = {".": "point", ",": "comma"}
_DASHES = frozenset("-–—―−－")
_MANY_CELLS = 50  # Among so many decimals without final zeros, some would have fewer than three places.


class NumberFormat(msgspec.Struct, frozen=True):
    """The arguments with which `number_of` reads a column. A run stores them for its predictions."""

    decimal_mark: Literal["", ".", ","] = ""
    units: tuple[str, ...] = ()  # one currency, percent sign or measure, and any statistical flags
    is_abbreviated: bool = False  # whether K, M and B stand for thousands, millions and billions

    def number(self, cell: str) -> float:
        """Return a cell's number, or NaN for a gap. Raises ValueError."""
        return number_of(cell, self.decimal_mark, self.units, self.is_abbreviated)

    def merged(self, later: NumberFormat) -> NumberFormat:
        """Return a format that also reads the cells of a later file. The earlier decimal mark and unit prevail."""
        units = (*self.units, *(unit for unit in later.units if is_flag(unit) or not self.unit))
        is_abbreviated = self.is_abbreviated or later.is_abbreviated
        return NumberFormat(self.decimal_mark or later.decimal_mark, tuple(dict.fromkeys(units)), is_abbreviated)

    @property
    def unit(self) -> str:
        """The unit that is no flag, or ""."""
        return next((unit for unit in self.units if not is_flag(unit)), "")


TrainedFormats = Mapping[str, NumberFormat | None]  # None for a column of plain numbers


class Cell(NamedTuple):
    """A cell that a message may quote."""

    text: str
    line: int


@dataclass(frozen=True, slots=True)
class FileEvidence:
    """What is known about a column's numbers apart from its cells."""

    source: str
    locate: Callable[[Cell], str] = lambda cell: f"line {cell.line}"
    delimiter: str = ""  # "" for a source that is no text file
    locale: str = ""
    takes_options: bool = True  # whether the user can name a locale after the source's name
    is_workbook: bool = False
    is_stored_number: bool = False  # whether the column's `unclear_point` is a workbook's number, and not a text
    find_stored_number: Callable[[], Cell | None] = lambda: None  # Returns a workbook's first number such as 1.061.
    decimal_mark: Callable[[], str] = str  # Returns the mark of the other columns, which may take another reading.
    trained_format: NumberFormat | None = None  # None if the training data had plain numbers
    follows_training: bool = False  # whether the column held numbers in training data that was read earlier

    def for_column(self, name: str, trained: TrainedFormats, columns: Mapping[str, NumberEvidence]) -> FileEvidence:
        """Add a column's format in the training data. Its decimal mark does not count if the file shows another."""
        trained_format = trained.get(name)
        marks = {other: stored.decimal_mark or "." for other, stored in trained.items() if stored}
        is_unlike = any(columns[other].decimal_marks - {marks[other]} for other in marks.keys() & columns.keys())
        if trained_format and is_unlike and self.decimal_mark():
            trained_format = msgspec.structs.replace(trained_format, decimal_mark=self.decimal_mark())
        return replace(self, trained_format=trained_format, follows_training=name in trained)


@dataclass(frozen=True, slots=True)
class NumberReading:
    """How a column is read, and what its user should know about that."""

    format: NumberFormat
    is_whole: bool
    gaps: tuple[str, ...]
    notes: list[str]
    first_dash: str = ""  # the first gap that may mean zero, with its place

    def values(self, cells: Collection[str]) -> list[float]:
        """Return the cells' numbers, which are exact as `int` in a column of integers."""
        convert: Callable[[str], float] = int if self.is_whole else float
        has_comma = self.format.decimal_mark == ","
        gaps = dict.fromkeys(self.gaps, "nan")
        if not self.format.units and self.format.decimal_mark != ".":
            with suppress(ValueError):  # This is the fast path, for numbers that are plain but for their decimal mark.
                texts = [gaps.get(cell, cell) for cell in cells] if gaps else cells
                if not has_comma:
                    return list(map(convert, texts))
                if "." not in "".join(texts):
                    return [convert(text.replace(",", ".")) for text in texts]
        numbers = {cell: self._integer(cell) if self.is_whole else self.format.number(cell) for cell in set(cells)}
        return [numbers[cell] for cell in cells]

    @staticmethod
    def _integer(cell: str) -> int:
        digits, _ = split_number(cell) or (cell, "")
        return int(re.sub("[.,' ]", "", digits))


@dataclass(slots=True)
class NumberEvidence:
    """Collects, in bounded memory, the first cell of each kind in a column."""

    numbers: dict[NumberKind, Cell] = field(default_factory=dict)
    gaps: dict[str, Cell] = field(default_factory=dict)
    first_text: Cell | None = None  # the first cell that is neither a number nor a gap
    unclear_count: int = 0
    sample: set[str] = field(default_factory=set)  # enough distinct numbers to tell that they are many

    @classmethod
    def of(cls, cells: Iterable[str]) -> NumberEvidence:
        """Return the evidence of some cells whose lines are not known."""
        evidence = cls()
        for cell in cells:
            evidence.observe(cell, 0)
        return evidence

    def observe(self, cell: str, line: int) -> bool:
        """Record a cell, and return whether it is a number."""
        kind = number_kind(cell)
        if kind is not None and (kind in self.numbers or len(self.numbers) < _KINDS_MAX):
            if kind not in self.numbers:
                self.numbers[kind] = Cell(cell, line)
            if len(self.sample) <= _CODES_MAX:
                self.sample.add(cell)
            self.unclear_count += bool(kind.unclear_mark)
            return True
        if self.first_text is None and cell not in self.gaps:
            if is_gap_marker(cell) and len(self.gaps) < _KINDS_MAX:
                self.gaps[cell] = Cell(cell, line)
            else:
                self.first_text = Cell(cell, line)
        return False

    @property
    def decimal_marks(self) -> set[str]:
        """The decimal marks that some cell certainly has."""
        return {kind.decimal_mark for kind in self.numbers} - {""}

    @property
    def unclear_point(self) -> Cell | None:
        """The first cell such as `1.061`, which in a workbook may be a stored number or a text."""
        return self._first(lambda kind: kind.unclear_mark == "." and not kind.unit and not kind.ends_with_zero)

    @property
    def first_abbreviation(self) -> Cell | None:
        """The first cell such as `1.2M` or `12B`."""
        return self._first(lambda kind: kind.is_abbreviated)

    @property
    def has_abbreviated_numbers(self) -> bool:
        """Whether a cell such as `1.2M` or `$50K` shows that the letters are factors. `10K` and `12B` may be codes."""
        return any(
            kind.is_abbreviated and (kind.unit or kind.decimal_mark or kind.unclear_mark) for kind in self.numbers
        )

    @property
    def are_amounts(self) -> bool:
        """Whether the column has money or percentages, and no text."""
        return self.first_text is None and self.has_amounts

    @property
    def has_amounts(self) -> bool:
        """Whether the numbers are money or percentages. Letters alone may make codes, such as TOP 10 and R10.12."""
        units = {kind.unit for kind in self.numbers if kind.unit and not is_flag(kind.unit)}
        if not units or not all(unit == "%" or is_currency(unit) for unit in units):
            return False
        return any(
            not kind.unit.rstrip(".").isalpha()
            or kind.is_grouped
            or (len(kind.unit) > 1 and bool(kind.decimal_mark or kind.unclear_mark))
            or (kind.digit_count > 2 and len(kind.unit) > 1 and len(self.sample) > _CODES_MAX)
            for kind in self.numbers
            if kind.unit in units
        )

    def decide(self, name: str, file: FileEvidence) -> NumberReading:
        """Return how a column without text is read. Raises LocalError if it has two readings or mixes units."""
        units = self._units(name, file)
        mark, notes = self._decimal_mark(name, file)
        if mark == "," and self.unclear_point and (stored_cell := file.find_stored_number()):
            raise self._stored_number_error(name, file, stored_cell)
        is_whole = all(kind.is_whole or kind.unclear_mark == _OTHER_MARK[mark or "."] for kind in self.numbers)
        is_displayed = any(kind.unit or kind.is_grouped or kind.unclear_mark == "," for kind in self.numbers)
        is_abbreviated = self.first_abbreviation is not None
        number_format = NumberFormat(
            "," if mark == "," else "." if mark and is_displayed else "", units, is_abbreviated
        )
        dash = next((cell for gap, cell in self.gaps.items() if gap.strip() in _DASHES), None)
        return NumberReading(
            number_format,
            is_whole and not self.gaps and "%" not in units and not is_abbreviated,
            tuple(self.gaps),
            notes + self._notes(name, number_format),
            f"{dash.text!r} in {file.locate(dash)}" if dash else "",
        )

    def _first(self, test: Callable[[NumberKind], object]) -> Cell | None:
        return next((cell for kind, cell in self.numbers.items() if test(kind)), None)

    def _stored_number_error(self, name: str, file: FileEvidence, stored_cell: Cell) -> LocalError:
        text_cell = self._first(lambda kind: kind.decimal_mark == ",") or self._first(lambda kind: kind.unclear_mark)
        message = f"column {name!r} has the number {stored_cell.text} in {file.locate(stored_cell)}"
        if text_cell is not None:
            message += f" and the text {text_cell.text!r} in {file.locate(text_cell)}"
        message += ", so a point would begin the decimals in some cells and separate thousands in others"
        return LocalError(message, field=file.source, fix="convert the column's texts to numbers in the spreadsheet")

    def _units(self, name: str, file: FileEvidence) -> tuple[str, ...]:
        units = tuple(dict.fromkeys(kind.unit for kind in self.numbers if kind.unit))
        unit = NumberFormat(units=units).unit
        bare_cell = self._first(lambda kind: not kind.unit and not kind.is_zero)
        may_be_bare = not unit or (unit == "%" and file.is_workbook) or (unit != "%" and is_currency(unit))
        if unit or (bare_cell is None and not file.follows_training):  # Without bare numbers, "s" is a unit too.
            unit = unit or next(iter(units), "")
            other_cell = self._first(lambda kind: kind.unit not in ("", unit)) or (None if may_be_bare else bare_cell)
            if other_cell is not None and (unit_cell := self._first(lambda kind: kind.unit == unit)):
                places = " and ".join(f"{cell.text!r} in {file.locate(cell)}" for cell in (unit_cell, other_cell))
                fix = "convert them to one unit, or put the unit in a column of its own"
                if not self.are_amounts:
                    fix += f"; or, if the column holds class names, give categorical=[{name!r}] (--categorical)"
                raise LocalError(f"column {name!r} has different units: {places}", field=file.source, fix=fix)
        if file.follows_training:
            self._check_trained_unit(name, file, NumberFormat(units=units).unit)
        return units

    def _check_trained_unit(self, name: str, file: FileEvidence, unit: str) -> None:
        trained_unit = file.trained_format.unit if file.trained_format else ""
        if unit:
            is_alike = unit == trained_unit or (not trained_unit and is_currency(unit))
        else:
            is_alike = trained_unit != "%" or file.is_workbook
        cell = None if is_alike else self._first(lambda kind: kind.unit == unit and not kind.is_zero)
        if cell is not None:
            form = f"with {trained_unit!r}" if trained_unit else "without a unit"
            message = (
                f"column {name!r} has {cell.text!r} in {file.locate(cell)}, but the training data has numbers {form}"
            )
            raise LocalError(message, field=file.source, fix=f"write them {form}")

    def _decimal_mark(self, name: str, file: FileEvidence) -> tuple[str, list[str]]:
        """Return the column's decimal mark, and a note if that is a guess which may well be wrong."""
        marks = self.decimal_marks
        cell = self._first(lambda kind: kind.unclear_mark)
        if cell is None:
            if marks:
                return max(marks), []
            return (decimal_mark_of(file.locale) if file.locale else file.decimal_mark()), []
        unclear_marks = {kind.unclear_mark for kind in self.numbers} - {""}
        separator = next(mark for mark in ".," if mark in cell.text and mark in unclear_marks)
        is_grouped = any(kind.is_grouped for kind in self.numbers)
        if file.is_stored_number and not is_grouped:
            return ".", []
        if len(marks) == 1:
            return marks.pop(), []
        quote = f"column {name!r} has {cell.text!r} in {file.locate(cell)}"
        if marks and len(unclear_marks) == 1 and not is_grouped:
            return separator, []  # People have typed decimals in both ways.
        if file.is_workbook and marks:
            return ".", []
        if file.locale:
            return decimal_mark_of(file.locale), []
        if file.trained_format is not None and (file.trained_format.decimal_mark or unclear_marks == {"."}):
            return file.trained_format.decimal_mark or ".", []
        if not marks and len(unclear_marks) == 1:
            if mark := file.decimal_mark():
                return mark, []
            groups, is_doubtful = self._groups_thousands(separator, file)
            if groups is not None:
                mark = _OTHER_MARK[separator] if groups else separator
                units = [kind.unit for kind in self.numbers]
                number, other_number = (number_of(cell.text, each, units, True) for each in (mark, _OTHER_MARK[mark]))
                note = f"{quote}, which is read as {number:g} and not as {other_number:g}"
                if file.takes_options:
                    note += f"; if that is wrong, add ?locale={'de' if mark == '.' else 'en'} to the file's name"
                return mark, [note] if is_doubtful else []
        plain, _ = split_number(split_scale(cell.text)[0]) or (cell.text, "")
        fix = f"write {plain}0 if it is, and {plain.replace(separator, '')} in all such cells if it is not"
        if file.takes_options:
            fix += "; or add ?locale=de (decimal comma) or ?locale=en (decimal point) to the file's name"
        raise LocalError(f"{quote}: is its {_MARK_NAMES[separator]} the decimal point?", field=file.source, fix=fix)

    def _groups_thousands(self, separator: str, file: FileEvidence) -> tuple[bool | None, bool]:
        """Return whether a separator marks thousands, or None if nothing tells, and whether that remains doubtful."""
        endings = {kind.ends_with_zero for kind in self.numbers if kind.unclear_mark}
        digit_counts = {kind.digit_count for kind in self.numbers} - {0}
        has_currency = any(kind.unit and is_currency(kind.unit) for kind in self.numbers)
        has_fixed_places = True in endings or self.unclear_count >= _MANY_CELLS
        has_short_integers = bool(digit_counts) and max(digit_counts) < 5
        if separator == ",":
            if file.delimiter == "," or has_currency or (has_short_integers and has_fixed_places):
                return True, False
            return (True, True) if file.is_workbook or not file.delimiter else (None, True)
        has_plain_training = file.follows_training and not has_currency
        is_european = file.delimiter == ";" or has_currency
        if is_european and not has_plain_training:
            if (has_short_integers and has_fixed_places) or (endings == {True} and not digit_counts):
                return True, True
            if digit_counts:
                return None, True
        return False, is_european or file.is_workbook or (
            has_short_integers and (has_fixed_places or 3 in digit_counts)
        )

    def _notes(self, name: str, number_format: NumberFormat) -> list[str]:
        """Name what is dropped from cells and might have had a meaning."""
        notes = []
        if words := [repr(gap) for gap in self.gaps if not is_missing_number(gap) and any(map(str.isalpha, gap))]:
            notes.append(f"column {name!r} has numbers, so {summarize_names(words)} counts as an empty cell")
        cell = self._first(
            lambda kind: kind.is_abbreviated or (kind.unit not in ("", "%") and not is_currency(kind.unit))
        )
        if cell is not None:
            notes.append(
                f"column {name!r} is read as numbers, such as {cell.text!r} as {number_format.number(cell.text):.12g}"
            )
        return notes


def dash_note(readings: Mapping[str, NumberReading]) -> list[str]:
    """Return one note on all columns with a dash among their numbers, which statistical offices write for zero."""
    names = [name for name, reading in readings.items() if reading.first_dash]
    if not names:
        return []
    likewise = f", and likewise {summarize_names(list(map(repr, names[1:])), 8)}" if names[1:] else ""
    quote = f"column {names[0]!r} has {readings[names[0]].first_dash}{likewise}"
    return [f"{quote}; a dash is read as a missing number, so if it means zero, write 0 in these cells"]


def common_decimal_mark(columns: Iterable[NumberEvidence]) -> str:
    """Return the decimal mark on which all columns of numbers that show one agree, or ""."""
    marks = {mark for column in columns if column.first_text is None for mark in column.decimal_marks}
    return marks.pop() if len(marks) == 1 else ""
