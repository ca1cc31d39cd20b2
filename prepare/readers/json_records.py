"""Reads records from JSON Lines, from a JSON array, and from the other layouts that `to_json` of pandas writes."""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import chain, islice
from typing import Any

from ...executor.limits import CHAT_RECORD_MAX_CHARS, LOADED_MAX_BYTES
from ...protocol.errors import LocalError, LocatedError
from .chat_forms import RECORD_COLUMNS
from .data_file import DataFile
from .decoding import open_text
from .record import ChatRecord, OnBadLine, numbered, refuse_line

_SPACE = re.compile(r"\s*")
_TABLE_START = re.compile(r'\{"(columns":\[|[^"]*":\{)')


class _Decoder(json.JSONDecoder):
    """Decodes JSON, and notes a key that an object has twice, of which Python silently keeps the last value."""

    def __init__(self) -> None:
        super().__init__(object_pairs_hook=self._object)
        self._notes: tuple[str, ...] = ()
        self._example_key: str | None = None

    def _object(self, pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        value = dict(pairs)
        if len(value) < len(pairs):
            self._example_key = self._example_key or Counter(key for key, _ in pairs).most_common(1)[0][0]
            self._notes = (f"an object repeats a key, such as {self._example_key[:40]!r}; only its last value is used",)
        return value

    def record(self, value: Any, number: int, *, in_lines: bool) -> ChatRecord:
        """Return the value that was decoded last as a record, with its notes."""
        record = ChatRecord(value, number, in_lines, notes=self._notes)
        self._notes = ()
        return record


def json_records(source: DataFile, on_bad_line: OnBadLine = refuse_line) -> Iterator[ChatRecord]:
    """Yield the records of a JSON or JSON Lines file. Raises LocalError."""
    records = _top_level_values(source, on_bad_line)
    head = list(islice(records, 1))
    rows = _frame_rows(head[0].value, source) if head and isinstance(head[0].value, dict) else None
    if rows is not None:
        head += islice(records, 1)
    if rows is None or len(head) > 1:
        yield from chain(head, records)
    else:
        yield from (replace(record, source_notes=head[0].notes) for record in numbered(rows))


def _frame_rows(document: dict[str, Any], source: DataFile) -> Iterable[Any] | None:
    """Return the rows of a table in the orient "split", "table", "columns" or "index", or None for a single record."""
    rows = document.get("data")
    if isinstance(rows, list) and document.keys() - {"index"} == {"columns", "data"}:
        names = list(map(str, document["columns"])) if isinstance(document["columns"], list) else []
        if len(set(names)) < len(names) or any(not isinstance(row, list) or len(row) != len(names) for row in rows):
            fix = "give each column a name of its own, and each row a value for each column"
            raise LocalError("has rows that do not match its columns", field=source.name, fix=fix)
        return (dict(zip(names, row, strict=True)) for row in rows)
    if isinstance(rows, list) and len(document) == 2 and isinstance(document.get("schema"), dict):
        for row in rows if document["schema"].get("primaryKey", ["index"]) == ["index"] else ():
            if isinstance(row, dict) and type(row.get("index")) is int:
                del row["index"]
        return rows
    first = next(iter(document.values()), None)
    if not isinstance(first, dict) or not all(isinstance(item, dict) for item in document.values()):
        return None
    indices = dict.fromkeys(chain(*document.values()))
    has_numbered_rows = all(map(str.isdecimal, indices))
    has_known_columns = not RECORD_COLUMNS.isdisjoint(map(str.lower, document))
    if (has_numbered_rows or has_known_columns) and indices.keys().isdisjoint(("role", "from")):
        return ({name: column.get(index) for name, column in document.items()} for index in indices)
    is_by_row = all(map(str.isdecimal, document)) or not RECORD_COLUMNS.isdisjoint(map(str.lower, first))
    return document.values() if is_by_row and not has_known_columns else None


def _top_level_values(source: DataFile, on_bad_line: OnBadLine) -> Iterator[ChatRecord]:
    """Read JSON Lines. If the file starts with an array or an indented object, read it as one JSON document."""
    decoder = _Decoder()
    with open_text(source) as file:
        first = True
        for number, line in enumerate(iter(lambda: file.readline(CHAT_RECORD_MAX_CHARS + 1), ""), 1):
            if not line.strip():
                continue
            is_long_table = len(line) > CHAT_RECORD_MAX_CHARS and _TABLE_START.match(line)
            if first and (line.lstrip().startswith("[") or line.strip() == "{" or is_long_table):
                text = "\n" * (number - 1) + line + file.read(LOADED_MAX_BYTES)
                if file.read(1):
                    fix = "write one conversation a line"
                    raise LocalError(
                        f"is one document of over {LOADED_MAX_BYTES >> 20} MiB", field=source.name, fix=fix
                    )
                yield from _document_records(text, source)
                return
            first = False
            if len(line) > CHAT_RECORD_MAX_CHARS:
                message = f" has over {CHAT_RECORD_MAX_CHARS} characters"
                raise LocatedError(f"line {number}", message, field=source.name, fix="write one conversation a line")
            try:
                yield decoder.record(decoder.decode(line), number, in_lines=True)
            except (ValueError, RecursionError) as error:
                on_bad_line(_not_json(source, number, error))


def _document_records(text: str, source: DataFile) -> Iterator[ChatRecord]:
    """Decode a JSON document one value at a time, so that each has a line number and errors surface early."""
    decoder = _Decoder()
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
            raise _not_json(source, getattr(error, "lineno", line), error) from None
        yield decoder.record(value, count if one_line else line, in_lines=not one_line)
        offset = _skip_whitespace(text, offset)
        if in_array and text.startswith(",", offset):
            offset = _skip_whitespace(text, offset + 1)
    if in_array and text[offset:].strip() != "]":
        raise _not_json(source, text.count("\n", 0, offset) + 1, "the array does not end with the file")


def _skip_whitespace(text: str, offset: int) -> int:
    match = _SPACE.match(text, offset)
    return match.end() if match else offset


def _not_json(source: DataFile, line: int, error: object) -> LocalError:
    reason = getattr(error, "msg", error)  # without the decoder's own line number
    return LocatedError(
        f"line {line}", f" is not valid JSON: {reason}", field=source.name, fix="write one object a line"
    )
