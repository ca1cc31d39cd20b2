"""How datasets look on a terminal, and to a program."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec

from ...client.json_keys import with_standard_keys
from ...common.text import aligned, plain
from ...executor.data.tensors import Array, as_numeric
from ...frontend.datasets import store
from ...frontend.datasets.dataset import Dataset
from ...frontend.datasets.manifest import Column
from ...protocol.errors import LocalError

_COLUMNS_SHOWN = 24
_NUMBERS_SHOWN = 4
_CLASSES_SHOWN = 4
_CELL_CHARS = 32


def listing(home: Path) -> list[dict[str, Any]]:
    """One entry for each dataset; of a damaged one, what is wrong with it."""
    found = list[dict[str, Any]]()
    for name in store.names(home):
        try:
            manifest = store.find(home, name).manifest
        except LocalError as error:
            found.append({"name": name, "fault": error.message, "from": f"damaged: {plain(error.message)}"})
            continue
        size = manifest.size / 2**20
        columns = ", ".join(column.name for column in manifest.columns[:_CLASSES_SHOWN])
        more = ", …" if len(manifest.columns) > _CLASSES_SHOWN else ""
        sizes = {"examples": manifest.rows, "MiB": round(size, 1)}
        found.append({"name": name, **sizes, "columns": plain(columns) + more, "from": plain(manifest.source)})
    return found


def facts(name: str, dataset: Dataset) -> dict[str, Any]:
    """All that is known, for a program."""
    manifest = dataset.manifest
    fields = {
        "name": name,
        "source": manifest.source,
        "examples": manifest.rows,
        "bytes": manifest.size,
        "splits": manifest.splits,
        "columns": [_column_json(column) for column in manifest.columns],
        "notes": manifest.notes,
        "picture_size": manifest.picture_size,
    }
    return with_standard_keys(fields)


def _column_json(column: Column) -> dict[str, Any]:
    fields: dict[str, Any] = msgspec.to_builtins(column)
    return fields | {"statistics": with_standard_keys(fields["statistics"])}


def summary(dataset: Dataset) -> str:
    """Its size, and a table with a line for each column."""
    manifest = dataset.manifest
    parts = ", ".join(f"{end - first:,} for {name}" for name, (first, end) in manifest.splits.items())
    parts = f" ({plain(parts)})" if len(manifest.splits) > 1 else ""
    size = manifest.size
    headings = ("column", "type", "min", "max", "mean", "std", "missing", "classes")
    lines = [f"{manifest.rows:,} examples{parts}, {size:,} bytes, from {plain(manifest.source)}"]
    lines += aligned([headings, *map(_column, manifest.columns[:_COLUMNS_SHOWN])])
    if len(manifest.columns) > _COLUMNS_SHOWN:
        lines.append(f"… and {len(manifest.columns) - _COLUMNS_SHOWN} more")
    return "\n".join([*lines, *(f"note: {plain(note)}" for note in manifest.notes)])


def _column(column: Column) -> tuple[str, ...]:
    found = column.statistics
    kind = f"{column.dtype} {list(column.shape)}" if column.shape else column.dtype
    told = (found.least, found.most, found.mean, found.deviation)
    numbers = ("" if one is None or column.classes else f"{one:.4g}" for one in told)
    classes = ", ".join(column.classes[:_CLASSES_SHOWN])
    more = f", … ({len(column.classes)})" if len(column.classes) > _CLASSES_SHOWN else ""
    return _cell(column.name), kind, *numbers, str(found.missing or ""), _cell(classes, 2 * _CELL_CHARS) + more


def first_rows(dataset: Dataset, count: int) -> list[tuple[str, ...]]:
    """The first examples as a table, with the names of their classes."""
    columns = dataset.columns().take(slice(count))
    shown = list(columns)[:_COLUMNS_SHOWN]
    rows = [tuple(_cell(name) for name in shown)]
    named = {name: columns.named(name, columns[name]) for name in shown if name in columns.classes}
    for row in range(columns.rows):
        labels = {name: str(labels[row]) for name, labels in named.items()}
        rows.append(tuple(_cell(labels[name]) if name in labels else _value(columns[name][row]) for name in shown))
    return rows


def _value(value: Array) -> str:
    """A number as it is, nothing for one that is missing, the first of many."""
    flat = as_numeric(value).reshape(-1)[: _NUMBERS_SHOWN + 1].tolist()
    if len(flat) == 1 and flat[0] != flat[0]:
        return ""
    text = " ".join(f"{one:.6g}" if isinstance(one, float) else str(one) for one in flat[:_NUMBERS_SHOWN])
    return f"{text} …" if len(flat) > _NUMBERS_SHOWN else text


def _cell(text: str, chars: int = _CELL_CHARS) -> str:
    text = plain(text)
    return text if len(text) <= chars else f"{text[: chars - 1]}…"
