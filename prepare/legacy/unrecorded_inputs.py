"""Derives the record of a table's inputs for the weights of releases up to 0.8.0, which have none."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ...common.screen import print_notes
from ...common.text import plain
from ...executor.data.columns import Columns
from ...protocol.errors import LocalError
from ..datasets.notes import summarize_names
from ..datasets.table_columns import TableColumns
from ..readers.data_file import EXCEL_SUFFIXES, name_suffix, split_options
from ..readers.reading import Adjust, ReadOptions

if TYPE_CHECKING:
    from ..readers.column_types.text_table import TextTable
    from .column_types import FormerTypes


def former_encoding(data: Any, read: Callable[[Any, Adjust], Columns | None]) -> Columns | None:
    """Let `read` give a job's training data with the types that release 0.8.0 gave it. Raises LocalError."""
    path, query = split_options(data) if isinstance(data, str | Path) else ("", "")
    if name_suffix(path) in EXCEL_SUFFIXES and "hidden=" not in query:
        data = f"{path}{query}{'&' if query else '?'}hidden=include"
    types: FormerTypes | None = None

    def former_options(table: TextTable, names: Sequence[str], reading: ReadOptions) -> ReadOptions:
        from .column_types import FormerTypes  # It imports pyarrow, which only tables need.

        nonlocal types
        types = types or FormerTypes(has_chosen_rows="rows=" in query)
        return types.options(table, names, reading)

    try:
        train = read(data, former_options)
    except LocalError as error:
        if error.message != "does not exist":
            raise
        message = "does not exist, and is needed because the weights do not record their inputs"
        fix = "restore it, or give the weights file that the job produced"
        raise LocalError(message, field=error.field, fix=fix) from None
    if types is None:
        return train
    if types.changed_names:
        names = summarize_names(list(map(repr, types.changed_names)))
        note = f"the weights do not record their inputs, so {names} is read as numbers in the way of release 0.8.0"
        print_notes([plain(f"{note}; if they were trained later, give the file that the job produced")])
    if not isinstance(train, TableColumns):
        return train
    return replace(train, number_formats={**train.number_formats, **types.formats})
