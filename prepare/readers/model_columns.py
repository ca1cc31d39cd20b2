"""Reads a tokenized table as `Trainer` does: without the text that it was made from, and with `label` as `labels`."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from ...executor.data.columns import Columns
from ...protocol.errors import LocalError
from ..datasets.notes import summarize_names
from .chat_records import first_records, has_splits
from .data_file import CSV_SUFFIXES, EXCEL_SUFFIXES, RECORD_SUFFIXES, name_suffix, parse_file, split_options
from .detection import has_text, is_chats, is_row_container
from .load import is_indexed_dataset, load
from .opening import opened
from .sources import is_instance
from .text_formats import format_of

_LABEL_NAMES = ("label", "label_ids")


def first_row(source: Any) -> Mapping[str, Any]:
    """Return a table's first row, or nothing if the source is no table or reading it could run the user's code."""
    with opened(source) as content:
        table = next(iter(content.values()), None) if has_splits(content) else content
        if isinstance(table, str | Path):
            file = parse_file(table)
            is_table = format_of(file) in RECORD_SUFFIXES and file.path.is_file()
        else:
            is_stream = is_instance(table, "datasets", "IterableDataset")
            is_table = is_row_container(table) and not (is_stream or is_indexed_dataset(table))
        try:
            record = next(first_records(table, 1), None) if is_table else None
        except LocalError:  # The table's own reader may accept it, and otherwise explains the fault.
            return {}
    return record.value if record is not None and isinstance(record.value, Mapping) else {}


def model_columns(
    source: Any, main_input: str, parameters: Collection[str], tokenizer: object
) -> tuple[Any, list[str]]:
    """Return the columns that a model can take, and notes. A source that needs no change is returned as it is.

    `parameters` are those of the model's `forward`.
    """
    suffix = name_suffix(split_options(source)[0]) if isinstance(source, str | Path) else ""
    if tokenizer is not None and suffix in (*CSV_SUFFIXES, *EXCEL_SUFFIXES):  # Their cells are texts to tokenize.
        return source, []
    row = first_row(source)
    if main_input not in row or (tokenizer is not None and is_chats(source, tokenizer)):
        return source, []
    needs_labels = "labels" in parameters and "labels" not in row
    label = next((name for name in _LABEL_NAMES if needs_labels and name in row and name not in parameters), None)
    others = [name for name in row if name not in (*parameters, label)]
    dropped = [name for name in others if row[name] is None or has_text([row[name]])]
    if (label is None and not dropped) or (needs_labels and label is None):
        return source, []
    keep = [name for name in row if name not in dropped and not str(name).startswith("__index_level_")]
    if isinstance(source, list):
        source = ({name: value for name, value in example.items() if name not in dropped} for example in source)
    elif isinstance(source, Mapping) and not has_splits(source):
        source = {name: source[name] for name in keep}
    columns = _with_labels(load(source, keep=keep, target_column=label), label)
    notes = [f"the column {label!r} is passed to the model as labels"] if label else []
    if dropped:
        notes.append(f"columns that the model does not take are not used: {summarize_names([*map(repr, dropped)], 12)}")
    return replace(columns, notes=()), notes  # `load` has already shown the reader's notes.


def _with_labels(columns: Columns, label: str | None) -> Columns:
    arrays = {"labels" if name == label else name: array for name, array in columns.items()}
    classes = {"labels" if name == label else name: names for name, names in columns.classes.items()}
    return replace(columns, arrays=arrays, classes=classes)
