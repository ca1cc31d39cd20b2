"""Tells a table of texts, which a language model learns, from one of numbers and categories, which a graph learns."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Literal

from ...protocol.errors import LocalError
from .chat_records import first_records
from .pictures import SUFFIXES as PICTURE_SUFFIXES
from .record import plain_value
from .role_guesses import are_categories, are_values, filled_cells, layout_roles, word_count

TableKind = Literal["texts", "values", "images", "unclear"]
VALUES_ADVICE = "to predict a column from numbers and categories, open the file in the studio's model editor"
SAMPLED_ROWS = 200
_PROMPT_ROLES = ("prompt", "messages", "rejected")
_NUMBER_COLUMNS_MIN = 3  # So many columns of numbers or dates outweigh a short text, as in a bank's export.


def source_kind(content: Any) -> TableKind:
    """Return what an opened source mostly holds. It is unclear for one that cannot be read as rows."""
    rows = list[Any]()
    with suppress(LocalError, RecursionError):  # The screen that reads the whole source reports them.
        for record in first_records(content, SAMPLED_ROWS, lambda error: None):
            rows.append(plain_value(record.value))
    if not rows and isinstance(content, Path) and content.is_dir():
        return "images" if any(file.suffix.lower() in PICTURE_SUFFIXES for file in content.rglob("*")) else "unclear"
    return table_kind([row if isinstance(row, Mapping) else {"messages": row} for row in rows])


def table_kind(rows: Sequence[Mapping[str, Any]]) -> TableKind:
    """Return what a table's first rows mostly hold, by comparing a row's words of free text with its other cells.

    A list of passengers has a name of four words beside eight numbers and categories, so it holds values. A review of
    fifty words beside a date and a rating is a text. Columns with the names of a known layout decide at once.
    """
    columns = filled_cells(rows)
    prompts = {name for row in rows for name, role in layout_roles(row).items() if role in _PROMPT_ROLES}
    if not all(are_values(columns.get(name, ())) for name in prompts):
        return "texts"
    if any(isinstance(cells[0], list | Mapping | bytes) for cells in columns.values()):
        return "unclear"
    free_texts = [cells for cells in columns.values() if not (are_values(cells) or are_categories(cells))]
    value_count = len(columns) - len(free_texts)
    words_per_row = sum(map(word_count, free_texts)) / max(len(rows), 1)
    if value_count >= max(words_per_row, 2):
        return "values"
    if words_per_row > 2 * value_count:
        return "texts"
    return "values" if sum(map(are_values, columns.values())) >= _NUMBER_COLUMNS_MIN else "unclear"
