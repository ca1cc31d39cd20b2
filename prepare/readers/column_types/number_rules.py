"""Finds the decimal mark and the unit of a column of numbers, or refuses the column.

Most cells have one reading. For `1.200` and `1,200`, the first of these that applies decides:

1. A cell of the column that uses the same separator in only one way, such as `0.5`, `1,234,567` or `$1,200`.
2. The locale that the user has named.
3. The column's format in the training data.
4. A point begins the decimals, as in pandas. A comma separates thousands if the column has `950` beside `1,200`, since
   decimals either have a fixed length or lose their final zeros.

The column is refused if none applies, or if something speaks against 3 or 4. Other columns never choose a value.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice
from typing import Any

import numpy as np

from ....executor.data.tensors import Array
from ....protocol.errors import LocalError
from ...datasets.cell_numbers import is_flag, number_kind
from ...datasets.cell_values import is_missing_number, number_of, split_number, split_scale
from ...datasets.locales import decimal_mark_of, is_currency
from ...datasets.notes import summarize_names
from ...datasets.number_formats import NumberFormat
from .evidence import ColumnEvidence
from .kernels import displayed_numbers, plain_numbers
from .text_table import Cell, TextTable

_OTHER_MARK = {".": ",", ",": "."}
_MARK_NAMES = {".": "point", ",": "comma"}
_EDGE_ROWS = 10  # A text in so many first or last rows may belong to what stands around the table.


@dataclass(frozen=True, slots=True)
class NumberColumn:
    """Converts the cells of a column of numbers."""

    format: NumberFormat
    is_whole: bool
    is_plain: bool  # Whether each cell is empty, or a number as Python writes it.
    notes: list[str]

    def values(self, cells: Any, keeps_digits: bool) -> Array:
        """Return int64 for whole numbers without gaps, and otherwise float32, or float64 with `keeps_digits`."""
        if self.is_plain:
            numbers = plain_numbers(cells, self.is_whole)
        else:
            numbers = displayed_numbers(cells, self.format, self.is_whole)
        with np.errstate(over="ignore"):  # Infinity is refused later, by its line.
            return numbers.astype(np.int64 if self.is_whole else np.float64 if keeps_digits else np.float32)


@dataclass(frozen=True, slots=True)
class NumberRules:
    """Applies the rules to one column."""

    table: TextTable
    name: str
    evidence: ColumnEvidence
    trained_format: NumberFormat | None  # None unless the column held numbers in training data that was read earlier.
    # Given a decimal mark, quotes a cell of another column that makes it doubtful, or returns "".
    find_objection: Callable[[str], str]

    def column(self) -> NumberColumn:
        """Return how the column is read. Raises LocalError if it has text, several units or two readings."""
        evidence = self.evidence
        was_abbreviated = self.trained_format is not None and self.trained_format.is_abbreviated
        if cell := evidence.first_text if was_abbreviated else evidence.first_misfit:
            raise self._text_error(cell)
        if "X" in evidence.gaps and not self.trained_format and all(kind.digit_count == 1 for kind in evidence.numbers):
            raise self._text_error(evidence.gaps["X"])  # as in the results of matches: 1, X and 2
        units = self._units()
        mark = self._decimal_mark()
        kinds = evidence.numbers
        is_displayed = any(kind.unit or kind.is_grouped or kind.unclear_mark == "," for kind in kinds)
        is_abbreviated = any(kind.is_abbreviated for kind in kinds)
        is_stored = mark == "," or (mark and (is_displayed or self.table.locale))
        number_format = NumberFormat(("," if mark == "," else ".") if is_stored else "", units, is_abbreviated)
        has_fractions = not all(kind.is_whole or kind.unclear_mark == _OTHER_MARK[mark or "."] for kind in kinds)
        is_whole = not (has_fractions or evidence.gaps or "%" in units or is_abbreviated or evidence.exceeds_int64)
        is_plain = evidence.gaps.keys() <= {""} and mark != "," and all(kind.is_plain for kind in kinds)
        return NumberColumn(number_format, is_whole, is_plain, self._notes(number_format))

    def unit_clash(self) -> tuple[Cell, Cell] | None:
        """Return two cells with different units. Bare numbers may stand beside a currency, and beside flags."""
        evidence = self.evidence
        is_trained = self.trained_format is not None
        bare_cell = evidence.first(lambda kind: not kind.unit and not kind.is_zero)
        units = [kind.unit for kind in evidence.numbers if kind.unit and not is_flag(kind.unit)]
        if not is_trained:  # The letters of 2b are no flag, and without bare numbers, "s" is a unit too.
            units += [kind.unit for kind in evidence.numbers if kind.unit and (kind.is_one_word or not bare_cell)]
        if not units:
            return None
        unit = units[0]
        may_be_bare = self.table.is_workbook if unit == "%" else is_currency(unit)
        unit_cell = evidence.first(lambda kind: kind.unit == unit)
        other_cell = evidence.first(lambda kind: kind.unit not in ("", unit)) or (None if may_be_bare else bare_cell)
        return (unit_cell, other_cell) if unit_cell and other_cell else None

    def _error(self, problem: str, fix: str) -> LocalError:
        return LocalError(f"column {self.name!r} has {problem}", field=self.table.source, fix=fix)

    @property
    def _categorical_fix(self) -> str:
        if self.trained_format is not None:
            return ""
        return f"; or, if the column holds class names, give categorical=[{self.name!r}] (--categorical)"

    def _text_error(self, cell: Cell) -> LocalError:
        rows = self._rows_without(cell) if "rows" in self.table.option_names else ""
        rows_fix = f"; or, if that row is no example, add ?rows={rows} to the file's name" if rows else ""
        fix = f"write it like 1234.5{rows_fix}{self._categorical_fix}"
        if not self.evidence.numbers:
            return self._error(f"{self.table.quote(cell)}, but the training data has numbers", fix)
        return self._error(f"numbers, but {self.table.quote(cell)}", fix)

    def _rows_without(self, cell: Cell) -> str:
        """Return a value of the option `rows` that leaves out a cell in the first or last rows, or else ""."""
        head = list[Cell]()
        tail = deque[Cell](maxlen=_EDGE_ROWS + 1)
        for lines, columns in self.table.batches([self.name]):
            cells = columns[self.name]
            first_cells = map(Cell, lines[: _EDGE_ROWS + 1].tolist(), cells[: _EDGE_ROWS + 1].to_pylist())
            head += islice(first_cells, _EDGE_ROWS + 1 - len(head))
            tail += map(Cell, lines[-_EDGE_ROWS - 1 :].tolist(), cells[-_EDGE_ROWS - 1 :].to_pylist())
        later_lines = [other.line for other in head if other.line > cell.line and number_kind(other.text)]
        earlier_lines = [other.line for other in tail if other.line < cell.line and number_kind(other.text)]
        if cell.line - head[0].line < tail[-1].line - cell.line:
            return f"{later_lines[0]}-{tail[-1].line}" if later_lines else ""
        return f"{head[0].line}-{earlier_lines[-1]}" if earlier_lines else ""

    def _units(self) -> tuple[str, ...]:
        if cells := self.unit_clash():
            fix = f"convert them to one unit, or put the unit in a column of its own{self._categorical_fix}"
            raise self._error(f"different units: {' and '.join(map(self.table.quote, cells))}", fix)
        units = tuple(dict.fromkeys(kind.unit for kind in self.evidence.numbers if kind.unit))
        if self.trained_format is None:
            return units
        unit = NumberFormat(units=units).unit
        trained_unit = self.trained_format.unit
        if self.table.is_workbook and (unit, trained_unit) == ("%", ""):  # A workbook stores 15% as 0.15.
            return units
        is_alike = unit == trained_unit or (not trained_unit and is_currency(unit)) if unit else trained_unit != "%"
        if not is_alike and (cell := self.evidence.first(lambda kind: kind.unit == unit and not kind.is_zero)):
            form = f"with {trained_unit!r}" if trained_unit else "without a unit"
            problem = f"{self.table.quote(cell)}, but the training data has numbers {form}"
            raise self._error(problem, f"write them {form}")
        return units

    def _decimal_mark(self) -> str:
        """Return the column's decimal mark, or "" if it needs none."""
        evidence = self.evidence
        locale_mark = decimal_mark_of(self.table.locale) if self.table.locale else ""
        cell = evidence.first(lambda kind: kind.unclear_mark)
        if cell is None:
            return max(evidence.decimal_marks, default=locale_mark)
        trained_mark = self.trained_format.decimal_mark if self.trained_format else ""
        if (stored := self.table.stored_decimals.get(self.name)) is not None:
            return self._mark_beside_stored_number(Cell(*stored), locale_mark)
        mark = self._shown_mark() or locale_mark
        if mark:
            return mark
        separators = {kind.unclear_mark for kind in evidence.numbers} - {""}
        mark = trained_mark or ("." if separators == {"."} or self._has_thousands(separators) else "")
        objection = self._objection(mark) if mark else ""
        if mark and not objection:
            return mark
        raise self._two_readings_error(cell, objection)

    def _shown_mark(self) -> str:
        """Return the decimal mark that the column's own cells make certain, or ""."""
        kinds = self.evidence.numbers
        marks = self.evidence.decimal_marks
        if len(marks) != 1:
            return ""
        (mark,) = marks
        has_groups = any(kind.is_grouped and kind.decimal_mark for kind in kinds)
        return mark if has_groups or all(kind.unclear_mark in ("", mark) for kind in kinds) else ""

    def _has_thousands(self, separators: set[str]) -> bool:
        """Return whether a column has integers such as `950` beside cells such as `1,200`, and no longer ones."""
        has_long_integers = self.evidence.first(lambda kind: kind.digit_count > 3)
        return separators == {","} and not has_long_integers and self._integer_beside_final_zero() is not None

    def _integer_beside_final_zero(self) -> Cell | None:
        """Return an integer that no program writes beside a decimal such as `1.200`, if the column has both."""
        if not self.evidence.first(lambda kind: kind.unclear_mark and kind.ends_with_zero):
            return None
        return self.evidence.first(lambda kind: kind.digit_count and not kind.is_zero)

    def _objection(self, mark: str) -> str:
        """Return what speaks against a decimal mark that the column's cells do not show, or ""."""
        evidence = self.evidence
        if other_cell := evidence.first(lambda kind: kind.decimal_mark == _OTHER_MARK[mark]):
            return f"the column also has {self.table.quote(other_cell)}"
        if self.trained_format and self.trained_format.decimal_mark:
            return self.find_objection(mark)
        if evidence.first(lambda kind: kind.unclear_mark == ","):
            return ""
        if evidence.first(lambda kind: kind.unclear_mark and is_currency(kind.unit) and not kind.is_abbreviated):
            return "it is an amount of money"
        # A program that separates thousands would have done so in 12000.
        may_group = self.table.has_semicolons or not evidence.first(lambda kind: kind.digit_count > 4)
        if self.trained_format is None and may_group and (other_cell := self._integer_beside_final_zero()):
            return f"the column also has {self.table.quote(other_cell)}"
        are_round = all(kind.ends_with_zero for kind in evidence.numbers if kind.unclear_mark)
        if self.trained_format is None and self.table.has_semicolons and are_round:
            return "all such cells end with a zero, and files with semicolons often separate thousands so"
        return self.find_objection("")

    def _mark_beside_stored_number(self, stored_cell: Cell, locale_mark: str) -> str:
        """Return the point, since a workbook's number 1.061 is never 1061. Raises LocalError if its texts disagree."""
        text_cell = self.evidence.first(lambda kind: kind.decimal_mark == "," or kind.unclear_mark == ",")
        first_unclear_cell = self.evidence.first(lambda kind: kind.unclear_mark)
        if locale_mark == "," and first_unclear_cell != stored_cell:
            text_cell = text_cell or first_unclear_cell
        if text_cell is None or "." in (locale_mark, self._shown_mark()):
            return "."
        problem = (
            f"the number {stored_cell.text} in row {stored_cell.line} and the text {self.table.quote(text_cell)}, "
            "so a point might begin the decimals in some cells and separate thousands in others"
        )
        raise self._error(problem, "convert the column's texts to numbers in the spreadsheet")

    def _two_readings_error(self, cell: Cell, objection: str) -> LocalError:
        digits, unit = split_number(split_scale(cell.text)[0]) or (cell.text, "")
        separator = "." if "." in digits else ","
        english, german = (f"{number_of(cell.text, mark, [unit], True):.12g}" for mark in ".,")
        problem = f"{self.table.quote(cell)}: is its {_MARK_NAMES[separator]} the decimal point? "
        problem += f"It may be {english} or {german}" + (f", since {objection}" if objection else "")
        fix = f"write {digits}0 if it is, and {digits.replace(separator, '')} in all such cells if it is not"
        if "locale" in self.table.option_names:
            fix = f"add ?locale=en (for {english}) or ?locale=de (for {german}) to the file's name; or {fix}"
        return self._error(problem, fix)

    def _notes(self, number_format: NumberFormat) -> list[str]:
        """Name what is dropped from cells and might have had a meaning."""
        notes = []
        words = [repr(gap) for gap in self.evidence.gaps if not is_missing_number(gap) and any(map(str.isalpha, gap))]
        if words:
            notes.append(f"column {self.name!r} has numbers, so {summarize_names(words)} counts as an empty cell")
        if cell := self.evidence.first(lambda kind: kind.is_abbreviated or (kind.unit and not kind.is_amount)):
            number = number_format.number(cell.text)
            notes.append(f"column {self.name!r} is read as numbers, such as {cell.text!r} as {number:.12g}")
        return notes
