"""Reads records from Arrow data, and decodes the `ClassLabel` and `Json` features of the `datasets` library."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

from ...protocol.errors import LocalError
from .chat_masks import PREFERENCE_KEYS
from .data_file import reporting_read_errors
from .record import ChatRecord, Struct, numbered

BATCH_ROWS = 16
BUFFER_BYTES = 64 * 1024  # The buffer per column of Parquet. Without it, pyarrow reads a whole column chunk at once.


def reporting_arrow_errors(path: Path) -> AbstractContextManager[None]:
    """Turn pyarrow's errors about a file into LocalError."""
    from pyarrow import ArrowException

    errors = (ArrowException, OSError, UnicodeDecodeError, json.JSONDecodeError, MemoryError)
    return reporting_read_errors(path, errors, "write it again")


def parquet_records(path: Path) -> Iterator[ChatRecord]:
    """Yield the rows of a Parquet file."""
    from pyarrow import parquet

    with reporting_arrow_errors(path), parquet.ParquetFile(path, buffer_size=BUFFER_BYTES, pre_buffer=False) as file:
        yield from arrow_records(file.iter_batches(BATCH_ROWS), features_of(file.schema_arrow))


def ipc_batches(path: Path) -> Iterator[Any]:
    """Yield the batches of an Arrow file, in the file format of pandas or the stream format of `datasets`."""
    from pyarrow import ipc, memory_map

    with reporting_arrow_errors(path), memory_map(str(path)) as file:
        if file.read_at(6, 0) == b"ARROW1":
            reader = ipc.open_file(file)
            batches = map(reader.get_batch, range(reader.num_record_batches))
        else:
            batches = ipc.open_stream(file)
        for batch in batches:
            batch.validate(full=True)  # Otherwise Arrow trusts the offsets in the file.
            yield batch


def ipc_records(path: Path) -> Iterator[ChatRecord]:
    """Yield the rows of an Arrow or Feather file."""
    with reporting_arrow_errors(path):
        yield from arrow_records(ipc_batches(path))


def arrow_records(batches: Iterable[Any], features: Mapping[str, Any] | None = None) -> Iterator[ChatRecord]:
    """Yield the rows of tables or record batches. By default, `features` are those in each batch's metadata."""
    rows = (row for batch in batches for row in _rows(batch, features or features_of(batch.schema)))
    return numbered(rows, "arrow")


def features_of(schema: Any) -> dict[str, Any]:
    """Return the description of the columns that `datasets` stores in a schema, if any."""
    try:
        return dict(json.loads(schema.metadata[b"huggingface"])["info"]["features"])
    except (KeyError, TypeError, ValueError, RecursionError):
        return {}


def _rows(batch: Any, features: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
    if len(set(batch.schema.names)) < len(batch.schema):
        raise LocalError("has two columns of the same name", field="data", fix="rename one of them")
    types = {field.name: field.type for field in batch.schema}
    for first in range(0, len(batch), BATCH_ROWS):
        for row in batch.slice(first, BATCH_ROWS).to_pylist():
            yield with_class_names({name: _decoded(row[name], types[name]) for name in types}, features)


def _decoded(value: Any, arrow_type: Any) -> Any:
    if isinstance(value, str):
        return json.loads(value) if getattr(arrow_type, "extension_name", "") == "arrow.json" else value
    arrow_type = getattr(arrow_type, "storage_type", arrow_type)
    if isinstance(value, dict):
        return Struct({field.name: _decoded(value[field.name], field.type) for field in arrow_type})
    if not isinstance(value, list):
        return value
    if hasattr(arrow_type, "key_type"):
        return {key: _decoded(item, arrow_type.item_type) for key, item in value}
    return [_decoded(item, arrow_type.value_type) for item in value]


def with_class_names(value: Any, feature: Any) -> Any:
    """Replace each number of a `ClassLabel` by its name, or by None if it has none, as -1 for "unlabelled".

    A label that rates an answer keeps its number, by which a bad answer is recognized.
    """
    if isinstance(feature, list) and feature:  # Before version 4, `datasets` described a list in this way.
        feature = {"_type": "List", "feature": feature[0]}
    if not feature or not isinstance(feature, dict):
        return value
    if isinstance(names := feature.get("names"), list) and "_type" in feature and type(value) is int:
        return names[value] if 0 <= value < len(names) else None
    inner = feature.get("feature", feature) if "_type" in feature else feature
    if isinstance(value, list):
        return [with_class_names(item, inner) for item in value]
    if isinstance(value, dict) and isinstance(inner, dict):
        return type(value)(
            (key, item if key in PREFERENCE_KEYS else with_class_names(item, inner.get(key)))
            for key, item in value.items()
        )
    return value
