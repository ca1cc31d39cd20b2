"""Says how release 0.8.0 read the columns of a training table, in the options of today's reader.

That release has trained on the table, so only its choices matter here, and none of its refusals.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace

from ...executor.limits import CLASSES_MAX
from ...protocol.errors import LocalError
from ..datasets.cell_numbers import NumberKind, number_kind
from ..datasets.cell_values import is_missing_number
from ..datasets.date_columns import are_dates
from ..datasets.locales import decimal_mark_of, is_currency
from ..datasets.number_formats import NumberFormat
from ..readers.column_types.class_rules import ColumnValues
from ..readers.column_types.evidence import ColumnEvidence
from ..readers.column_types.table_types import type_columns
from ..readers.column_types.text_table import TextTable
from ..readers.reading import ReadOptions
from .dropped_rows import check_classes_are_certain

_ONE_COMMA = re.compile(r"\D+\d{1,3},\d{3}\)?")


@dataclass(slots=True)
class FormerTypes:
    """Collects the number formats of a table's files while they are read."""

    has_chosen_rows: bool
    formats: dict[str, NumberFormat] = field(default_factory=dict)
    changed_names: list[str] = field(default_factory=list)  # The columns of numbers that are read differently today.

    def options(self, table: TextTable, names: Sequence[str], reading: ReadOptions) -> ReadOptions:
        """Return the options that give each column its former type. Raises LocalError if that is not certain."""
        declared_names = {*reading.categorical, *reading.earlier_classes}
        evidence = {name: ColumnEvidence() for name in table.names}
        values = {name: ColumnValues(CLASSES_MAX) for name in names}
        for lines, cells in table.batches(table.names) if names else ():
            for name in table.names:
                if not evidence[name].is_surely_text:
                    evidence[name].observe(cells[name], lines)
                if name in values and values[name].is_complete:
                    values[name].observe(cells[name], lines)
        dollar_names = [name for name in table.names if _make_amounts_unclear(evidence[name])]
        class_names = [
            name
            for name in names
            if name in declared_names
            or table.number_styles.get(name) == "duration"
            or (name not in reading.number_formats and _held_classes(evidence[name], values[name]))
        ]
        inputs = {name: values[name].counts for name in class_names if name != reading.target_column}
        _check_styles(table, inputs)
        if "rows" in table.option_names and not self.has_chosen_rows:
            check_classes_are_certain(table, inputs)
        numbers = {name: evidence[name] for name in names if name not in class_names}
        file_mark = _file_mark(table, numbers.values(), [evidence[name] for name in evidence if name not in names])
        formats = {
            name: _number_format(table, name, column, file_mark)
            for name, column in numbers.items()
            if name not in reading.number_formats
        }
        for name in dollar_names:
            if name in formats and formats[name].decimal_mark == ",":
                message = (
                    f"these weights of an earlier release have learnt amounts such as $1,200 in column {name!r} as "
                    "1.2, because of the table's decimal commas"
                )
                raise LocalError(message, field=table.source, fix="train again")
        self.formats |= formats
        today = type_columns(table, list(formats), replace(reading, adjust=None, on_bad_column=lambda *_: None))
        self.changed_names += [
            name
            for name in formats
            if name not in today.numbers
            or (
                numbers[name].first(lambda kind: kind.unclear_mark)
                and formats[name].decimal_mark == "," != today.numbers[name].format.decimal_mark
            )
        ]
        return replace(reading, categorical=class_names, number_formats={**reading.number_formats, **formats})


def _make_amounts_unclear(evidence: ColumnEvidence) -> bool:
    """Give cells such as $1,200 the two readings that they had, and return whether there are any."""
    kinds = [kind for kind, cell in evidence.numbers.items() if kind.is_grouped and _ONE_COMMA.fullmatch(cell.text)]
    for kind in kinds:
        evidence.numbers[NumberKind(kind.unit, unclear_mark=",")] = evidence.numbers.pop(kind)
    return bool(kinds)


def _held_classes(evidence: ColumnEvidence, values: ColumnValues) -> bool:
    """Return whether most distinct cells were names. Codes such as 00417, 1E5, 2b and 1,3 were numbers."""
    if not values.is_complete:
        return evidence.text_count > evidence.number_count
    if evidence.text_count and 10 * evidence.text_count <= evidence.number_count:
        return False
    cells = [cell for cell in values.counts if not is_missing_number(cell)]
    if 2 * sum(_was_name(cell, len(cells)) for cell in cells) > len(cells):
        return True
    return all(kind.unit for kind in evidence.numbers) and are_dates(cells)


def _was_name(cell: str, distinct_count: int) -> bool:
    """Return whether a cell was no quantity. TOP 10 was a name, and USD 10 an amount."""
    if (kind := number_kind(cell)) is None:
        return True
    is_amount = len(kind.unit) > 1 and kind.digit_count > 2 and distinct_count > 10
    return kind.may_be_name and not is_amount and kind.unit.lower() not in ("usd", "eur", "gbp", "chf")


def _check_styles(table: TextTable, class_names: Collection[str]) -> None:
    for name in class_names:
        if table.number_styles.get(name) in ("padded", "percent"):
            message = (
                f"column {name!r} shows its classes with leading zeros or percent signs, and these weights of an "
                "earlier release have learnt them without"
            )
            raise LocalError(message, field=table.source, fix="give its cells the format General, or train again")


def _file_mark(table: TextTable, chosen: Collection[ColumnEvidence], others: Collection[ColumnEvidence]) -> str:
    """Return the decimal mark on which the chosen columns agree, or if they show none, the other columns."""
    columns = chosen if table.has_types or any(column.decimal_marks for column in chosen) else others
    marks = {mark for column in columns if column.first_text is None for mark in column.decimal_marks}
    return marks.pop() if len(marks) == 1 and not (table.is_workbook and "." in marks) else ""


def _number_format(table: TextTable, name: str, evidence: ColumnEvidence, file_mark: str) -> NumberFormat:
    kinds = evidence.numbers
    mark = _decimal_mark(table, name, evidence, file_mark)
    is_displayed = any(kind.unit or kind.is_grouped or kind.unclear_mark for kind in kinds)
    is_stored = mark == "," or is_displayed or table.has_semicolons
    has_units = table.number_styles.get(name) != "percent"  # A workbook's 15% was a plain 0.15.
    units = tuple(dict.fromkeys(kind.unit for kind in kinds if kind.unit and has_units))
    is_abbreviated = any(kind.is_abbreviated for kind in kinds)
    return NumberFormat("," if mark == "," else "." if mark and is_stored else "", units, is_abbreviated)


def _decimal_mark(table: TextTable, name: str, evidence: ColumnEvidence, file_mark: str) -> str:
    kinds = evidence.numbers
    marks = evidence.decimal_marks
    separators = {kind.unclear_mark for kind in kinds} - {""}
    outer_mark = decimal_mark_of(table.locale) if table.locale else file_mark
    is_grouped = any(kind.is_grouped for kind in kinds)
    if not separators:
        return max(marks, default=outer_mark)
    if name in table.stored_decimals and not is_grouped:
        return "."
    if len(marks) == 1:
        return marks.pop()
    if marks and len(separators) == 1 and not is_grouped:
        return separators.pop()
    if marks and table.is_workbook:
        return "."
    if outer_mark or separators != {"."}:
        return outer_mark or "."
    is_european = table.has_semicolons or any(kind.unit and is_currency(kind.unit) for kind in kinds)
    has_integers = any(kind.digit_count and not kind.is_zero for kind in kinds)
    are_round = all(kind.ends_with_zero for kind in kinds if kind.unclear_mark)
    return "," if is_european and (has_integers or are_round) else "."
