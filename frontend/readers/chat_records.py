"""Reads the records of a chat dataset from files, lists and tables, as plain dictionaries."""

from __future__ import annotations

import csv
import json
import re
import sys
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from ...executor.limits import CHAT_RECORD_MAX_CHARS, LOADED_MAX_BYTES
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError
from ..datasets.optional import import_arrow
from .parts import part_of
from .text import open_text

JSON_SUFFIXES = (".jsonl", ".json", ".ndjson")
TABLE_SUFFIXES = (".csv", ".tsv", ".parquet")
_DELIMITERS = ",;\t|"
_PARQUET_BATCH_ROWS = 16
_SPACE = re.compile(r"\s*")


@dataclass(frozen=True, slots=True)
class ChatRecord:
    """One conversation as its source stores it."""

    value: Any
    number: int  # counted from 1
    in_lines: bool = False  # whether `number` is a line of a text file, not a row
    validation: bool = False  # Whether the record is in the source's own validation split.

    @property
    def place(self) -> str:
        """The record's location for messages, such as "line 7"."""
        return f"{'validation ' if self.validation else ''}{'line' if self.in_lines else 'row'} {self.number}"


def read_records(source: Any) -> Iterator[ChatRecord]:
    """Yield the records of a source. Raises LocalError if it cannot be read."""
    if isinstance(source, str | Path):
        return _file_records(Path(source))
    if is_instance(source, "datasets", "DatasetDict"):
        return _split_records(source)
    if is_instance(source, "datasets", "Dataset"):
        return _numbered(map(_without_nulls, source.with_format(None)))
    if is_instance(source, "pyarrow", "Table"):
        return _arrow_records(source.to_batches(_PARQUET_BATCH_ROWS))
    if is_instance(source, "pandas", "DataFrame"):
        return _numbered(map(_without_nulls, source.astype(object).where(source.notna(), None).to_dict("records")))
    if isinstance(source, Iterable) and not isinstance(source, Mapping | bytes):
        return _numbered(source)
    fix = "give a file, a list of conversations or a datasets.Dataset"
    raise LocalError(f"is {type(source).__name__}", field="data", fix=fix)


def is_instance(value: Any, module: str, name: str) -> bool:
    """Check a value's type without importing its module. A user who passes a DataFrame has imported pandas."""
    kind = getattr(sys.modules.get(module), name, None)
    return isinstance(kind, type) and isinstance(value, kind)


def _numbered(values: Iterable[Any]) -> Iterator[ChatRecord]:
    return (ChatRecord(value, number) for number, value in enumerate(values, 1))


def _split_records(splits: Mapping[str, Any]) -> Iterator[ChatRecord]:
    parts = {part_of(name)[0]: split for name, split in splits.items()}
    if "train" not in parts or sum(part_of(name)[0] == "train" for name in splits) > 1:
        raise LocalError(f"has the splits {', '.join(splits)}", field="data", fix="give one of them, as data[NAME]")
    yield from read_records(parts["train"])
    for record in read_records(parts.get("validation", parts.get("test", ()))):
        yield replace(record, validation=True)


def _file_records(path: Path) -> Iterator[ChatRecord]:
    suffix = path.suffix.lower()
    if suffix in JSON_SUFFIXES:
        return _json_records(path)
    if suffix in TABLE_SUFFIXES:
        return _parquet_records(path) if suffix == ".parquet" else _csv_records(path)
    fix = f"give a file that ends with {', '.join(JSON_SUFFIXES + TABLE_SUFFIXES)}"
    raise LocalError("is not a file of conversations" if path.exists() else "does not exist", field=str(path), fix=fix)


def _json_records(path: Path) -> Iterator[ChatRecord]:
    """Read JSON Lines. If the file starts with an array or an indented object, read it as one JSON document."""
    with open_text(path) as file:
        first = True
        for number, line in enumerate(iter(lambda: file.readline(CHAT_RECORD_MAX_CHARS + 1), ""), 1):
            if not line.strip():
                continue
            if first and (line.lstrip().startswith("[") or line.strip() == "{"):
                text = "\n" * (number - 1) + line + file.read(LOADED_MAX_BYTES)
                if file.read(1):
                    fix = "write one conversation a line"
                    raise LocalError(f"is one document of over {LOADED_MAX_BYTES >> 20} MiB", field=str(path), fix=fix)
                yield from _document_records(text, path)
                return
            first = False
            if len(line) > CHAT_RECORD_MAX_CHARS:
                message = f"line {number} has over {CHAT_RECORD_MAX_CHARS} characters"
                raise LocalError(message, field=str(path), fix="write one conversation a line")
            try:
                yield ChatRecord(json.loads(line), number, in_lines=True)
            except (ValueError, RecursionError) as error:
                raise _not_json(path, number, error) from None


def _document_records(text: str, path: Path) -> Iterator[ChatRecord]:
    """Decode a JSON document one value at a time, so that each has a line number and errors surface early."""
    decoder = json.JSONDecoder()
    offset = _skip_whitespace(text, 0)
    line = 1
    line_offset = 0
    # A file of bare message lists, one a line, begins like an array of records.
    in_array = text.startswith("[", offset) and not re.match(
        r'\[\s*\{\s*"(role|from|content|value)"', text[offset : offset + 999]
    )
    offset = _skip_whitespace(text, offset + in_array)
    one_line = "\n" not in text.strip()
    count = 0
    while offset < len(text) and not (in_array and text[offset] == "]"):
        line = line + text.count("\n", line_offset, offset)
        line_offset = offset
        count = count + 1
        try:
            value, offset = decoder.raw_decode(text, offset)
        except (ValueError, RecursionError) as error:
            raise _not_json(path, getattr(error, "lineno", line), error) from None
        yield ChatRecord(value, count) if one_line else ChatRecord(value, line, in_lines=True)
        offset = _skip_whitespace(text, offset)
        if in_array and text.startswith(",", offset):
            offset = _skip_whitespace(text, offset + 1)
    if in_array and text[offset:].strip() != "]":
        raise _not_json(path, text.count("\n", 0, offset) + 1, "the array does not end with the file")


def _skip_whitespace(text: str, offset: int) -> int:
    match = _SPACE.match(text, offset)
    return match.end() if match else offset


def _not_json(path: Path, line: int, error: object) -> LocalError:
    reason = getattr(error, "msg", error)  # without the decoder's own line number
    return LocalError(f"line {line} is not valid JSON: {reason}", field=str(path), fix="write one object a line")


def _csv_records(path: Path) -> Iterator[ChatRecord]:
    """Read CSV records. Spaces after a delimiter are kept, unless the header has such spaces too."""
    previous_limit = csv.field_size_limit(CHAT_RECORD_MAX_CHARS)
    line = 1
    try:
        with open_text(path) as file:
            header = ""
            while not header.strip(f"{_DELIMITERS} \r\n") or header.lower().startswith("sep="):
                if not (header := file.readline(CHAT_RECORD_MAX_CHARS)):
                    return
                line += 1
            delimiter = max(_DELIMITERS, key=header.count)
            first_line = line
            names = [name.strip() for name in next(csv.reader([header], delimiter=delimiter, skipinitialspace=True))]
            if len(set(filter(None, names))) != len(list(filter(None, names))):
                raise LocalError("has two columns of the same name", field=str(path), fix="rename one of them")
            rows = csv.reader(file, delimiter=delimiter, strict=True, skipinitialspace=f"{delimiter} " in header)
            for cells in rows:
                if any(cell.strip() for cell in cells):
                    row = dict(zip(names, cells, strict=False))
                    extra = [
                        cell for offset, cell in enumerate(cells) if offset and not any(names[offset : offset + 1])
                    ]
                    if any(extra) or any(names[len(cells) :]):
                        message = f"line {line} has {len(cells)} cells, which do not match the header in line"
                        fix = f"begin with the names of the columns, and quote cells that contain {delimiter!r}"
                        raise LocalError(f"{message} {first_line - 1}", field=str(path), fix=fix)
                    yield ChatRecord({name: cell for name, cell in row.items() if name}, line, in_lines=True)
                line = first_line + rows.line_num
    except csv.Error as error:
        raise LocalError(f"line {line} is not CSV: {error}", field=str(path), fix="check its quotes") from None
    finally:
        csv.field_size_limit(previous_limit)


def _parquet_records(path: Path) -> Iterator[ChatRecord]:
    arrow = import_arrow(str(path))
    from pyarrow import parquet

    try:
        with parquet.ParquetFile(path) as file:
            yield from _arrow_records(file.iter_batches(_PARQUET_BATCH_ROWS))
    except FileNotFoundError:
        raise LocalError("does not exist", field=str(path), fix="check the path") from None
    except (arrow.ArrowException, OSError, UnicodeDecodeError) as error:
        reason = cause_of(error)
        raise LocalError(f"cannot be read: {reason}", field=str(path), fix="write it again") from None


def _arrow_records(batches: Iterable[Any]) -> Iterator[ChatRecord]:
    return _numbered(_without_nulls(row) for batch in batches for row in batch.to_pylist())


def _without_nulls(value: Any) -> Any:
    """Remove the null keys that Arrow adds to give all objects one schema, since a template would print them."""
    if isinstance(value, Mapping):
        return {key: _without_nulls(item) for key, item in value.items() if item is not None}
    if is_instance(value, "numpy", "ndarray") or isinstance(value, list):
        return [_without_nulls(item) for item in value]
    return value
