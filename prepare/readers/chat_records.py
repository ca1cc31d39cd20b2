"""Reads the records of conversations, texts and preference pairs from any file or Python container."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

from ...protocol.errors import LocalError, LocatedError
from ..datasets.notes import summarize_names
from .arrow_records import arrow_records, ipc_records, parquet_records, with_class_names
from .chat_exports import exported_conversation
from .data_file import (
    ARROW_SUFFIXES,
    CSV_SUFFIXES,
    DOCUMENT_SUFFIXES,
    EXCEL_SUFFIXES,
    JSON_SUFFIXES,
    DataFile,
    parse_file,
)
from .json_records import json_records
from .parts import SPLIT_FIX, part_of, splits_of
from .record import ChatRecord as ChatRecord
from .record import OnBadLine, numbered, refuse_line
from .role_guesses import layout_roles
from .sources import is_instance
from .split_files import SplitFiles, split_files
from .text_formats import format_of
from .text_records import table_records, text_sections

_DATASET_BATCH_ROWS = 256
_TABLE_AS_TEXT = "it looks like a table, but is learnt as plain text; to learn from its columns, give them roles"
_FILE_READERS: dict[str, Callable[[DataFile, OnBadLine], Iterator[ChatRecord]]] = {
    **dict.fromkeys(JSON_SUFFIXES, json_records),
    **dict.fromkeys((*CSV_SUFFIXES, *EXCEL_SUFFIXES), table_records),
    **dict.fromkeys(ARROW_SUFFIXES, lambda file, _: ipc_records(file.path)),
    ".parquet": lambda file, _: parquet_records(file.path),
    **dict.fromkeys(DOCUMENT_SUFFIXES, lambda file, _: text_sections(file)),
}


def read_records(source: Any, on_bad_line: OnBadLine = refuse_line) -> Iterator[ChatRecord]:
    """Yield the records of a source as it stores them, except for chat exports. Raises LocalError."""
    return map(exported_conversation, _stored_records(source, on_bad_line))


def first_records(source: Any, count: int, on_bad_line: OnBadLine = refuse_line) -> Iterator[ChatRecord]:
    """Yield the first records of a source. Unlike `read_records`, this reads no table to its end for its totals."""
    file = parse_file(source) if isinstance(source, str | Path) else None
    if file is not None and file.path.is_file() and format_of(file) in (*CSV_SUFFIXES, *EXCEL_SUFFIXES):
        return islice(table_records(file, on_bad_line, count), count)
    return islice(read_records(source, on_bad_line), count)


def learnt_records(source: Any, roles: Collection[str], on_bad_line: OnBadLine) -> Iterator[ChatRecord]:
    """Yield the records that a language model learns. `roles` lists the columns to which the user has given one."""
    if not is_learnt_as_text(source, roles) or format_of(file := parse_file(source)) in DOCUMENT_SUFFIXES:
        return read_records(source, on_bad_line)
    records = _file_records(file, ".txt", on_bad_line)
    return (replace(record, source_notes=(*record.source_notes, _TABLE_AS_TEXT)) for record in records)


def is_learnt_as_text(source: Any, roles: Collection[str]) -> bool:
    """Return whether a source is a document. Logs and dialogues look like tables, so a `.txt` file needs more.

    It is a table only if its options, the roles or the names in its header say so.
    """
    if not isinstance(source, str | Path):
        return False
    file = parse_file(source)
    if format_of(file) in DOCUMENT_SUFFIXES:
        return True
    if file.suffix != ".txt" or file.options.describes_content or set(roles) - {"text"}:
        return False
    with suppress(LocalError):
        for record in first_records(source, 1, lambda error: None):
            return not layout_roles(dict.fromkeys(record.value, ()))
    return True


def _stored_records(source: Any, on_bad_line: OnBadLine) -> Iterator[ChatRecord]:
    if isinstance(source, str | Path):
        if files := split_files(source, for_text=True):
            return _folder_records(Path(source), files, on_bad_line)
        file = parse_file(source)
        return _file_records(file, format_of(file), on_bad_line)
    if has_splits(source):
        return _split_records(source)
    if is_instance(source, "datasets", "Dataset"):
        return _dataset_records(source)
    if is_instance(source, "datasets", "IterableDataset"):
        features = source.features.to_dict() if source.features else {}
        return numbered(with_class_names(row, features) for row in source.with_format(None))
    if is_instance(source, "pyarrow", "Table") or is_instance(source, "pyarrow", "RecordBatch"):
        return arrow_records([source])
    if is_instance(source, "pandas", "DataFrame"):
        return _frame_records(source)
    if is_column_lists(source):
        return numbered(dict(zip(source, row, strict=True)) for row in zip(*source.values(), strict=True))
    if isinstance(source, Iterable) and not isinstance(source, Mapping | bytes):
        return numbered(source)
    if is_map_style(source):
        return numbered(source[index] for index in range(len(source)))
    fix = "give a file, a list of conversations or a datasets.Dataset"
    raise LocalError(f"is {type(source).__name__}", field="data", fix=fix)


def has_splits(source: Any) -> bool:
    """Return whether a source is a `DatasetDict` or an `IterableDatasetDict`."""
    return is_instance(source, "datasets", "DatasetDict") or is_instance(source, "datasets", "IterableDatasetDict")


def is_column_lists(source: Any) -> bool:
    """Return whether a source maps names to lists of one length, as `Dataset.to_dict()` and `dataset[:100]` do."""
    if not isinstance(source, Mapping) or not all(isinstance(column, list) for column in source.values()):
        return False
    return len(set(map(len, source.values()))) == 1


def is_map_style(source: Any) -> bool:
    """Return whether a source can be read only by index, like a PyTorch `Dataset`."""
    return hasattr(source, "__getitem__") and hasattr(source, "__len__") and not isinstance(source, Iterable)


def _dataset_records(dataset: Any) -> Iterator[ChatRecord]:
    """Yield the rows that `dataset[i]` gives, but without the rounding of a NumPy or PyTorch format."""
    settings = dataset.format
    visible = dataset.column_names if settings["output_all_columns"] else settings["columns"]
    if settings["type"] == "custom":
        records = numbered(dataset[index] for index in range(len(dataset)))
    else:
        batches = dataset.with_format("arrow", columns=visible).iter(_DATASET_BATCH_ROWS)
        records = arrow_records(batches, dataset.features.to_dict())
    if hidden := [repr(name) for name in dataset.column_names if name not in visible]:
        notes = (f"columns that the dataset's format hides are not used: {summarize_names(hidden, 12)}",)
        return (replace(record, source_notes=notes) for record in records)
    return records


def _frame_records(frame: Any) -> Iterator[ChatRecord]:
    """Yield the rows of a DataFrame. An index with a name counts as a column, as in the files that pandas writes."""
    if not frame.columns.is_unique:
        raise LocalError("has two columns of the same name", field="data", fix="rename one of them")
    if index_names := [name for name in frame.index.names if name is not None and name not in frame.columns]:
        frame = frame.reset_index(index_names)
    names = list(frame.columns)
    return numbered(dict(zip(names, row, strict=True)) for row in frame.itertuples(index=False, name=None))


def _split_records(splits: Mapping[str, Any]) -> Iterator[ChatRecord]:
    if sum(part_of(str(name))[0] == "train" for name in splits) > 1:
        raise LocalError(f"has the splits {', '.join(map(str, splits))}", field="data", fix=SPLIT_FIX.format("NAME"))
    train, validation, notes = splits_of(splits)
    for record in read_records(train):
        yield replace(record, source_notes=(*record.source_notes, *notes))
    for record in () if validation is None else read_records(validation):
        yield replace(record, validation=True)


def _folder_records(folder: Path, files: SplitFiles, on_bad_line: OnBadLine) -> Iterator[ChatRecord]:
    def report(name: str, error: LocalError) -> None:
        if isinstance(error, LocatedError):
            error = LocatedError(f"{error.place} of {name}", f": {error.problem}", field=str(folder), fix=error.fix)
        on_bad_line(error)

    for number, path in enumerate((*files.train, *files.validation)):
        name = path.relative_to(folder).as_posix()
        file = parse_file(path)
        suffix = file.suffix if file.suffix in DOCUMENT_SUFFIXES else format_of(file)
        for record in _file_records(file, suffix, partial(report, name)):
            notes = (files.note, *(f"{name}: {note}" for note in record.source_notes))
            yield replace(record, file=name, validation=number >= len(files.train), source_notes=notes)


def _file_records(file: DataFile, suffix: str, on_bad_line: OnBadLine) -> Iterator[ChatRecord]:
    if read := _FILE_READERS.get(suffix):
        notes = file.encoding_notes
        return (
            replace(record, source_notes=(*record.source_notes, *notes)) if notes else record
            for record in read(file, on_bad_line)
        )
    fix = f"give a file that ends with {', '.join(_FILE_READERS)}"
    raise LocalError(
        "is not a file of conversations" if file.path.exists() else "does not exist", field=file.name, fix=fix
    )
