"""Applies the user's choices to a table: the roles of its columns, and whether bad rows are left out."""

from __future__ import annotations

import json
import shlex
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from datetime import date, time, timedelta
from itertools import chain
from numbers import Number
from typing import Any
from uuid import UUID

from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ..datasets.class_checks import HEADER_FIX, repeats_header
from ..datasets.notes import summarize_names
from .chat_forms import EXTRA_COLUMNS, RECORD_COLUMNS, ConversationError, as_messages
from .foreign_layouts import foreign_layout, has_speaker
from .nested_cells import decode_cell
from .record import ChatRecord, is_blank, plain_value
from .role_guesses import class_column, guess_roles, layout_roles, nested_column
from .table_kinds import VALUES_ADVICE, table_kind

HEAD_ROWS = 50
_COMBINATIONS = ({"prompt", "answer"}, {"prompt", "answer", "rejected"}, {"answer", "rejected"}, {"messages"})


@dataclass(frozen=True, slots=True)
class RowRules:
    """How a table's rows become records. Without `roles`, the columns must have the names of a known layout."""

    roles: Mapping[str, str] = field(default_factory=dict)
    skips_invalid: bool = False

    def checked(
        self, records: Iterator[ChatRecord], source: str, *, asks: bool = False, needs_answers: bool = False
    ) -> Iterator[ChatRecord]:
        """Yield the records. If the first rows lack the needed columns, raise one LocalError instead of one per row.

        Plain texts that may be meant as something else get a note, or with `asks` that error. With
        `needs_answers`, the error does not offer to learn them as plain texts.
        """
        head = self._head(records)
        rows = [plain_value(record.value) for record in head if isinstance(record.value, Mapping) and record.value]
        self._check_combination(source)
        notes: tuple[str, ...] = ()
        if self.roles and head:
            self._check_columns(rows, source)
        elif rows and len(rows) == len(head) and (doubt := _doubt_about(rows, source, needs_answers=needs_answers)):
            if asks or "text" not in layout_roles(rows[0]).values():
                raise doubt
            notes = (f"only the column text is learnt, as plain text, but the data {doubt.message}: {doubt.fix}",)
        for record in chain(head, records):
            yield replace(record, source_notes=(*record.source_notes, *notes)) if notes else record

    def apply(self, record: ChatRecord) -> ChatRecord:
        """Return the record in a known layout. Raises ConversationError."""
        if not (self.roles or self.skips_invalid) or not isinstance(row := plain_value(record.value), Mapping):
            return record
        row = {str(name): cell for name, cell in row.items()}
        if self.roles:
            return replace(record, value=self._renamed(row))
        roles = layout_roles(row)
        # In a CSV file that mixes layouts, a row may fill the columns of another one.
        if all(is_blank(cell) for name, cell in row.items() if name not in roles and name.lower() in RECORD_COLUMNS):
            _cells_by_role(row, roles)
        return record

    def _renamed(self, row: dict[str, Any]) -> dict[str, Any]:
        if repeats_header(row, row.values()):
            raise ConversationError(" repeats the header", HEADER_FIX)
        cells = _cells_by_role(row, self.roles)
        values = {role: _joined(columns) for role, columns in cells.items()}
        if "answer" in values:
            values["chosen" if "rejected" in values else "completion"] = values.pop("answer")
        used_names = {name for columns in cells.values() for name in columns}
        return values | {name: row[name] for name in EXTRA_COLUMNS if name in row and name not in used_names}

    def _head(self, records: Iterator[ChatRecord]) -> list[ChatRecord]:
        """Read no more rows than it takes to know the layout, so that errors are reported in the order of the file."""
        head = list[ChatRecord]()
        names = dict[str, None]()
        for record in records:
            head.append(record)
            row = record.value if isinstance(record.value, Mapping) else {}
            names |= dict.fromkeys(map(str, row))
            if self.roles:
                is_known = all(find_column(names, column) is not None for column in self.roles)
            else:
                is_known = not row or (bool(layout_roles(row)) and not has_speaker(row))
            if is_known or len(head) == HEAD_ROWS:
                break
        return head

    def _check_combination(self, source: str) -> None:
        counts = Counter(self.roles.values())
        if repeated := [role for role, count in counts.items() if count > 1 and role not in ("prompt", "text")]:
            raise LocalError(f"several columns have the role {repeated[0]}", field=source, fix="give it to one column")
        if counts and counts.keys() != {"text"} and counts.keys() - {"system"} not in _COMBINATIONS:
            fix = "choose a prompt and an answer, or messages, or only text"
            raise LocalError(f"the chosen roles ({', '.join(counts)}) do not make an example", field=source, fix=fix)

    def _check_columns(self, rows: list[Mapping[str, Any]], source: str) -> None:
        names = dict.fromkeys(str(name) for row in rows for name in row)
        if missing := [column for column in self.roles if find_column(names, column) is None]:
            raise LocalError(f"has no column {missing[0]!r}", field=source, fix=f"it has {_listing(rows)}")


NO_RULES = RowRules()


def _doubt_about(rows: list[Mapping[str, Any]], source: str, *, needs_answers: bool) -> LocalError | None:
    """Return an error unless the first rows are clearly in a known layout."""
    if layout := foreign_layout(rows):
        return LocalError(f"is {layout.name}, which is not read as conversations", field=source, fix=layout.fix)
    if column := class_column(rows[0]):
        option = _option_for({"text": "prompt", column: "answer"})
        fix = f"give {option} to learn that as the answer"
        fix += "" if needs_answers else ", or --columns text=text for the texts"
        return LocalError(f"has the column {column!r} beside text", field=source, fix=fix)
    if any(map(layout_roles, rows)):
        return None
    if column := nested_column(rows):
        message = f"has an unknown layout: the column {shortened(column, 200)!r} holds nested data"
        fix = "give a table with a prompt and an answer as text; to learn JSON, choose the columns' roles (--columns)"
        return LocalError(message, field=source, fix=fix)
    option = _option_for(guess_roles(rows) or {"COLUMN": "text"})
    fix = f"give a fine-tuning their roles, such as {option}; or name the columns prompt and completion"
    if table_kind(rows) == "values":
        fix = f"{VALUES_ADVICE}; or {fix}"
    return LocalError(f"it is not clear what to learn from the columns {_listing(rows)}", field=source, fix=fix)


def _listing(rows: list[Mapping[str, Any]]) -> str:
    names = dict.fromkeys(str(name) for row in rows for name in row)
    return summarize_names([repr(shortened(name, 200)) for name in names], 12) or "no named columns"


def _option_for(roles: Mapping[str, str]) -> str:
    pairs = [f"{shortened(column, 200)}={role}" for column, role in roles.items()]
    is_plain = "," not in "".join(pairs) and not pairs[0].startswith("[")
    return f"--columns {shlex.quote(','.join(pairs) if is_plain else json.dumps(pairs, ensure_ascii=False))}"


def find_column(names: Mapping[str, Any], column: str) -> str | None:
    """Return the table's name for `column`, which may differ in case and surrounding spaces."""
    if column in names:
        return column
    return next((name for name in names if name.strip().lower() == column.strip().lower()), None)


def _cells_by_role(row: Mapping[str, Any], roles: Mapping[str, str]) -> dict[str, dict[str, Any]]:
    """Group a row's cells by role. Raises ConversationError if all cells of a required role are empty."""
    cells = dict[str, dict[str, Any]]()
    for column, role in roles.items():
        name = find_column(row, column) or column
        cells.setdefault(role, {})[name] = row.get(name)
    for role, columns in cells.items():
        if role != "system" and all(map(is_blank, columns.values())):
            raise _empty_cell_error(next(iter(columns)))
    return cells


def null_cell_error(row: Any) -> ConversationError | None:
    """Return an error that names a row's null prompt or answer, which to the parser looks like a missing column."""
    roles = layout_roles(row) if isinstance(row, Mapping) else {}
    for role in ("answer", "prompt") if "rejected" not in roles.values() else ():
        name = next((name for name in roles if roles[name] == role), None)
        if name is not None and plain_value(row[name]) is None:
            return _empty_cell_error(name)
    return None


def _empty_cell_error(column: str) -> ConversationError:
    return ConversationError(f": the column {column!r} is empty", "fill it in, or leave such rows out (--skip-invalid)")


def _joined(columns: Mapping[str, Any]) -> Any:
    """Return one role's value. Two columns become paragraphs, as in Alpaca, and more become lines with their names."""
    first = next(iter(columns.values()))
    if len(columns) == 1 and not isinstance(first, str) and as_messages(decode_cell(first)):
        return first
    texts = {name: cell_text(cell) for name, cell in columns.items() if not is_blank(cell)}
    if len(columns) <= 2:
        return "\n\n".join(texts.values())
    return "\n".join(f"{name}: {text}" for name, text in texts.items())


def cell_text(cell: Any) -> str:
    """Return a cell as text, with lists and objects in JSON. Raises ConversationError for a picture or other bytes."""

    def scalar_text(value: Any) -> str:
        if not isinstance(value, str | Number | date | time | timedelta | UUID):
            raise ConversationError(f" has {type(value).__name__} in a chosen column", "choose columns of text")
        return str(value)

    if isinstance(cell, list | dict):
        return json.dumps(cell, ensure_ascii=False, default=scalar_text)
    return scalar_text(cell)
