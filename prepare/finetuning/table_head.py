"""Reads a table's first rows, so that the user can see them and give each column a role."""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ..datasets.problem_groups import valid_unicode
from ..readers.chat_records import first_records
from ..readers.foreign_layouts import foreign_layout
from ..readers.record import plain_value
from ..readers.role_guesses import class_column, guess_roles, layout_roles
from ..readers.row_rules import HEAD_ROWS, RowRules, find_column
from .data_report import TableHead

ROWS_SHOWN = 5
COLUMNS_SHOWN_MAX = 200
_CELL_MAX_CHARS = 160


def table_head(content: Any, rules: RowRules) -> TableHead | None:
    """Return the first rows of an opened source, or None if they have no named columns."""
    rows = list[Mapping[str, Any]]()
    with suppress(LocalError, RecursionError):  # The check of the whole source reports them.
        for record in first_records(content, HEAD_ROWS, lambda error: None):
            if isinstance(row := plain_value(record.value), Mapping):
                rows.append({valid_unicode(str(name)): cell for name, cell in row.items()})
    names = dict.fromkeys(name for row in rows for name in row)
    if not names:
        return None
    known_roles = dict(rules.roles)
    guessed_roles = dict[str, str]()
    if not known_roles and not foreign_layout(rows):
        known_roles = {} if class_column(rows[0]) else next(filter(None, map(layout_roles, rows)), {})
        guessed_roles = known_roles or guess_roles(rows)
    roles = {find_column(names, column): role for column, role in (known_roles or guessed_roles).items()}
    columns = [name for index, name in enumerate(names) if index < COLUMNS_SHOWN_MAX or name in roles]
    cells = [[_shown_cell(row.get(name)) for name in columns] for row in rows[:ROWS_SHOWN]]
    return TableHead(columns, [roles.get(name, "") for name in columns], cells, is_guess=not known_roles)


def _shown_cell(cell: Any) -> str:
    if isinstance(cell, list | dict):
        cell = json.dumps(cell, ensure_ascii=False, default=str)
    return "" if cell is None else valid_unicode(shortened(str(cell), _CELL_MAX_CHARS))
