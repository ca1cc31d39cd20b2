"""Types the chosen columns of a table: one pass for the shapes of their cells, and one for the names of classes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from ....executor.data.tensors import Array
from ....executor.limits import CLASSES_MAX, TABLE_CLASSES_MAX
from ....protocol.errors import LocalError
from ...datasets.cell_numbers import number_kind
from ...datasets.class_checks import HEADER_FIX, date_note
from ...datasets.locales import date_order_in
from ...datasets.notes import summarize_names
from ...datasets.number_formats import NumberFormat
from ...datasets.table_columns import TableColumns
from ..reading import ReadOptions
from ..values import LEAVE_OUT, Classes, texts_error
from .class_rules import RECURRING_VALUES_MAX, ColumnValues, are_codes, holds_classes, spelling_note, values_limit
from .evidence import ColumnEvidence
from .kernels import class_indices
from .number_rules import NumberColumn, NumberRules
from .text_table import TextTable

_DASHES = frozenset("-–—―−－")
_NAMES_SHOWN = 30


@dataclass(slots=True)
class TableTypes:
    """The types of a table's columns of text. A column that was reported to `on_bad_column` has none."""

    table: TextTable
    keeps_digits: bool
    numbers: dict[str, NumberColumn] = field(default_factory=dict)
    classes: dict[str, Classes] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    _indices: dict[str, dict[str, int]] = field(default_factory=dict)

    def __contains__(self, name: str) -> bool:
        return name in self.numbers or name in self.classes

    def values(self, name: str, cells: Any) -> Array:
        """Convert an Arrow array of a column's cells."""
        if name in self.numbers:
            return self.numbers[name].values(cells, self.keeps_digits)
        if name not in self._indices:
            self._indices[name] = {label: index for index, label in enumerate(self.classes[name])}
        return class_indices(cells, self._indices[name])

    def piece(self, arrays: Mapping[str, Array], notes: Sequence[str], **fields: Any) -> TableColumns:
        """Return some converted rows, with all that a run must store about their columns."""
        table = self.table
        return TableColumns(
            arrays,
            table.source,
            self.classes,
            notes=(*notes, *self.notes),
            number_formats={
                name: column.format for name, column in self.numbers.items() if column.format != NumberFormat()
            },
            date_order=date_order_in(table.locale) if table.locale else "",
            shown_date_orders=table.date_orders,
            takes_options="locale" in table.option_names,
            **fields,
        )


def type_columns(table: TextTable, names: Sequence[str], reading: ReadOptions) -> TableTypes:
    """Return the types of some columns. Raises one LocalError that names all columns which cannot be read."""
    reading = reading.adjust(table, names, reading) if reading.adjust else reading
    declared_names = {*reading.categorical, *reading.earlier_classes}
    file = _FileEvidence(table, reading.number_formats)
    rules = {
        name: NumberRules(table, name, evidence, file.trained_format(name), file.objection)
        for name, evidence in file.observe([name for name in names if name not in declared_names]).items()
    }
    if table.has_types:
        rules = {name: column for name, column in rules.items() if not _is_stored_as_text(column, reading)}
    limits = dict.fromkeys(names, CLASSES_MAX)
    limits |= {name: 0 if column.trained_format else values_limit(column) for name, column in rules.items()}
    values = _distinct_values(table, {name: limit for name, limit in limits.items() if limit})
    skipped_names = [name for name, column in rules.items() if column.evidence.has_only_texts and name in values]
    late_names = [name for name in skipped_names if values[name].example or any(map(number_kind, values[name].counts))]
    for name, evidence in file.observe(late_names, skips_texts=False).items():  # Their numbers began in a later batch.
        rules[name] = replace(rules[name], evidence=evidence)
    if table.may_repeat_header:
        _check_repeated_header(table, names, rules, values)
    types = TableTypes(table, reading.keeps_digits)
    errors = dict[str, LocalError]()
    for name in names:
        try:
            if name in values and (name not in rules or holds_classes(rules[name].evidence, values[name])):
                if (example := values[name].example) is not None:
                    raise texts_error(example, name, table.source)
                types.classes[name] = tuple(sorted(values[name].counts))
                types.notes += spelling_note(name, values[name].first_lines, table.place_word)
                types.notes += [] if name in declared_names else date_note(name, types.classes[name])
            else:
                types.numbers[name] = rules[name].column()
                types.notes += _number_notes(rules[name]) + types.numbers[name].notes
        except LocalError as error:
            if error.field != table.source:  # The fault lies in an option, and not in the column.
                raise
            errors[name] = error
    _report(errors, reading)
    types.notes += _dash_note([rules[name] for name in types.numbers])
    return types


@dataclass
class _FileEvidence:
    """Observes a file's columns, and finds cells in them that make another column's decimal mark doubtful."""

    table: TextTable
    trained_formats: Mapping[str, NumberFormat | None]
    _observed: dict[str, ColumnEvidence] = field(default_factory=dict)

    def trained_format(self, name: str) -> NumberFormat | None:
        return (self.trained_formats[name] or NumberFormat()) if name in self.trained_formats else None

    def observe(self, names: Sequence[str], skips_texts: bool = True) -> dict[str, ColumnEvidence]:
        """Return the evidence of some columns. `skips_texts` ends it with a first batch that has only texts."""
        columns = {name: ColumnEvidence() for name in names}
        for lines, cells in self.table.batches(names) if names else ():
            for name, evidence in columns.items():
                if not (evidence.is_surely_text or (skips_texts and evidence.has_only_texts)):
                    evidence.observe(cells[name], lines)
        self._observed |= columns
        return columns

    def objection(self, trained_mark: str) -> str:
        """Quote a cell which shows that the file does not write a column's trained decimal mark, or return "".

        Without such a mark, the point is in question, and only decimal commas between semicolons speak against it.
        """
        if trained_mark:
            formats = self.trained_formats.items()
            names = [name for name, stored in formats if stored and stored.decimal_mark == trained_mark]
            columns = {name: self._observed[name] for name in names if name in self._observed}
        else:
            columns = self._all_numbers if self.table.has_semicolons else {}
        for name, evidence in columns.items():
            shows_other_mark = evidence.decimal_marks == {"." if trained_mark == "," else ","}
            cell = evidence.first(lambda kind: kind.decimal_mark)
            if cell and shows_other_mark and not evidence.first_text:
                return f"column {name!r} has {self.table.quote(cell)}"
        return ""

    @cached_property
    def _all_numbers(self) -> dict[str, ColumnEvidence]:
        """The evidence of the columns that hold numbers, whether or not they are chosen."""
        self.observe([name for name in self.table.names if name not in self._observed])
        values = _distinct_values(self.table, dict.fromkeys(self._observed, RECURRING_VALUES_MAX))
        return {name: column for name, column in self._observed.items() if not holds_classes(column, values[name])}


def _is_stored_as_text(rules: NumberRules, reading: ReadOptions) -> bool:
    """Return whether a column in a source with types is meant as text: it has only gaps, or is a target of digits."""
    evidence = rules.evidence
    if evidence.first_text or rules.trained_format is not None:
        return False
    has_only_digits = all(kind.is_digits for kind in evidence.numbers) and not evidence.gaps
    return not evidence.numbers or (has_only_digits and rules.name == reading.target_column)


def _distinct_values(table: TextTable, limits: Mapping[str, int]) -> dict[str, ColumnValues]:
    columns = {name: ColumnValues(limit) for name, limit in limits.items()}
    for lines, cells in table.batches(list(columns)) if columns else ():
        open_columns = {name: values for name, values in columns.items() if values.is_complete}
        for name, values in open_columns.items():
            values.observe(cells[name], lines)
        if sum(len(values.counts) for values in columns.values()) > TABLE_CLASSES_MAX:
            message = f"has more than {TABLE_CLASSES_MAX} distinct text values"
            raise LocalError(message, field=table.source, fix="choose columns with inputs=[…] (--columns)")
        if not open_columns:
            break
    return columns


def _check_repeated_header(
    table: TextTable, names: Sequence[str], rules: Mapping[str, NumberRules], values: Mapping[str, ColumnValues]
) -> None:
    lines = set[int | None]()
    for name in names:
        cell = rules[name].evidence.first_text if name in rules else None
        line = values[name].first_lines.get(name) if name in values else None
        lines.add(cell.line if cell and cell.text == name else line)
    if len(names) > 1 and len(lines) == 1 and None not in lines:
        raise LocalError(f"row {lines.pop()} repeats the header", field=table.source, fix=HEADER_FIX)


def _number_notes(rules: NumberRules) -> list[str]:
    if rules.trained_format is None and are_codes(rules.evidence):
        return [f"column {rules.name!r} has over {CLASSES_MAX:,} codes, which are read as integers; {LEAVE_OUT}"]
    return [f"column {rules.name!r} holds numbers as text, and is read as numbers"] if rules.table.has_types else []


def _report(errors: Mapping[str, LocalError], reading: ReadOptions) -> None:
    if reading.on_bad_column is not None:
        for name, error in errors.items():
            reading.on_bad_column(name, error)
    elif errors:
        first = next(iter(errors.values()))
        other_names = summarize_names(list(map(repr, errors))[1:], _NAMES_SHOWN)
        message = (
            f"{first.message}; these columns cannot be read either: {other_names}" if other_names else first.message
        )
        fix = first.fix if reading.number_formats or LEAVE_OUT in first.fix else f"{first.fix}; or {LEAVE_OUT}"
        raise LocalError(message, field=first.field, fix=fix)


def _dash_note(columns: Sequence[NumberRules]) -> list[str]:
    """Return one note on all columns with a dash among their numbers, which statistical offices write for zero."""
    dashes = {
        column.name: column.table.quote(cell)
        for column in columns
        for gap, cell in column.evidence.gaps.items()
        if gap.strip() in _DASHES
    }
    if not dashes:
        return []
    name, *other_names = dashes
    likewise = f", and likewise {summarize_names(list(map(repr, other_names)), 8)}" if other_names else ""
    advice = "a dash is read as a missing number, so if it means zero, write 0 in these cells"
    return [f"column {name!r} has {dashes[name]}{likewise}; {advice}"]
