"""Tells records of text, which need a tokenizer, from other data by a source's first row."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sized
from itertools import chain, islice
from pathlib import Path
from typing import Any

from .chat_forms import ANSWER_COLUMNS, MESSAGE_COLUMNS, RECORD_COLUMNS, has_messages
from .chat_records import first_records, has_splits, is_column_lists, is_map_style
from .data_file import CSV_SUFFIXES, EXCEL_SUFFIXES, JSON_SUFFIXES, RECORD_SUFFIXES, parse_file
from .sources import is_instance
from .split_files import split_files
from .text_formats import format_of

_CONTAINERS = (
    ("datasets", "Dataset"),
    ("datasets", "IterableDataset"),
    ("datasets", "Column"),
    ("pandas", "DataFrame"),
    ("pandas", "Series"),
    ("pyarrow", "Table"),
    ("pyarrow", "RecordBatch"),
)


class _Lookahead:
    """A stream whose first item can be inspected without losing it."""

    def __init__(self, stream: Iterable[Any]) -> None:
        self._rest = iter(stream)
        self.head = list(islice(self._rest, 1))

    def __iter__(self) -> Iterator[Any]:
        return chain(self.head, self._rest)


def with_lookahead(source: Any) -> Any:
    """Wrap a stream that may be readable only once, so that `is_chats` can inspect it."""
    if not isinstance(source, Iterable) or is_instance(source, "datasets", "IterableDataset"):
        return source
    is_stream = not isinstance(source, Sized) or is_instance(source, "torch.utils.data", "Dataset")
    return _Lookahead(source) if is_stream else source


def is_chats(source: Any, tokenizer: object) -> bool:
    """Return whether a source holds conversations. With a tokenizer, any table of untokenized text does."""
    if isinstance(source, _Lookahead):
        source = source.head
    suffix = ""
    if isinstance(source, str | Path):
        if files := split_files(source, for_text=tokenizer is not None):
            source = files.train[0]
        file = parse_file(source)
        suffix = format_of(file)
        if suffix not in (JSON_SUFFIXES if tokenizer is None else RECORD_SUFFIXES) or file.path.is_dir():
            return False
        # A pipe can be read only once, and the cells of these tables cannot hold lists of tokens.
        if not file.path.is_file() or suffix in (*CSV_SUFFIXES, *EXCEL_SUFFIXES):
            return True
    elif tokenizer is None:
        dataset: Any = next(iter(source.values()), None) if has_splits(source) else source
        if is_instance(dataset, "datasets", "Dataset"):
            return "messages" in dataset.column_names and "input_ids" not in dataset.column_names
        first = next(iter(source), None) if isinstance(source, list) else None
        return has_messages(first)
    elif not is_row_container(source):
        return False
    record = next(first_records(source, 1), None)
    if record is None:
        return tokenizer is not None
    row = record.value
    if not isinstance(row, Mapping):
        if tokenizer is None:  # A list with numbers is a table's row, even if it begins with a text.
            return has_text([row]) and all(has_text([cell]) for cell in (row if isinstance(row, list) else ()))
        return isinstance(source, str | Path) or has_text([row])
    if "input_ids" in row:
        if not has_messages(row) and (suffix not in JSON_SUFFIXES or "label" in row):
            return False
        return tokenizer is not None and has_text(row[name] for name in row.keys() & RECORD_COLUMNS)
    if tokenizer is None:
        text_names = (*MESSAGE_COLUMNS, *ANSWER_COLUMNS, *(["text"] if len(row) == 1 else []))
        return has_text(value for name, value in row.items() if name.lower() in text_names)
    return has_text(row.values()) or not row.keys().isdisjoint((*MESSAGE_COLUMNS, *ANSWER_COLUMNS, "text"))


def is_row_container(source: Any) -> bool:
    """Return whether `read_records` can read a Python object more than once."""
    if isinstance(source, list | tuple) or any(is_instance(source, *kind) for kind in _CONTAINERS):
        return True
    return has_splits(source) or is_column_lists(source) or is_map_style(source)


def has_text(values: Iterable[Any]) -> bool:
    """Return whether any value is a text or an object, or a list of those at any depth."""
    return any(isinstance(_first_item(value), str | Mapping) for value in values)


def _first_item(value: Any) -> Any:
    if is_instance(value, "numpy", "ndarray") and value.ndim > 0 and value.size:
        return _first_item(value.flat[0])
    return _first_item(value[0]) if isinstance(value, list) and value else value
