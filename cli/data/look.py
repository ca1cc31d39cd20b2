"""Formats stored datasets as text and as JSON."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import msgspec

from ...common.text import aligned, plain
from ...executor.data.tensors import Array, as_numeric
from ...prepare.datasets import store
from ...prepare.datasets.dataset import Dataset
from ...prepare.datasets.manifest import Column
from ...protocol.errors import LocalError

_COLUMNS_SHOWN = 24
_NUMBERS_SHOWN = 4
_CLASSES_SHOWN = 4
_CELL_CHARS = 32


def dataset_entries(home: Path) -> list[dict[str, Any]]:
    """Return one entry per stored dataset. The entry of a damaged dataset describes the damage."""
    entries = list[dict[str, Any]]()
    for name in store.names(home):
        try:
            manifest = store.find(home, name).manifest
        except LocalError as error:
            entries.append({"name": name, "fault": error.message, "from": f"damaged: {plain(error.message)}"})
            continue
        size = manifest.size / 2**20
        columns = ", ".join(column.name for column in manifest.columns[:_CLASSES_SHOWN])
        suffix = ", …" if len(manifest.columns) > _CLASSES_SHOWN else ""
        sizes = {"examples": manifest.rows, "MiB": round(size, 1)}
        entries.append({"name": name, **sizes, "columns": plain(columns) + suffix, "from": plain(manifest.source)})
    return entries


def dataset_json(name: str, dataset: Dataset) -> dict[str, Any]:
    """Return a dataset's metadata and column statistics as JSON."""
    manifest = dataset.manifest
    return {
        "name": name,
        "source": manifest.source,
        "examples": manifest.rows,
        "bytes": manifest.size,
        "splits": manifest.splits,
        "columns": [_column_json(column) for column in manifest.columns],
        "notes": manifest.notes,
        "image_size": manifest.picture_size,
    }


def _column_json(column: Column) -> dict[str, Any]:
    fields: dict[str, Any] = msgspec.to_builtins(column)
    names = {"least": "min", "most": "max", "deviation": "std"}  # The dataset's hash covers the stored names.
    return fields | {"statistics": {names.get(name, name): value for name, value in fields["statistics"].items()}}


def summary(dataset: Dataset) -> str:
    """Return a dataset's size and a table of its columns, as text."""
    manifest = dataset.manifest
    parts = ", ".join(f"{end - first:,} for {name}" for name, (first, end) in manifest.splits.items())
    parts = f" ({plain(parts)})" if len(manifest.splits) > 1 else ""
    size = manifest.size
    headings = ("column", "type", "min", "max", "mean", "std", "missing", "classes")
    lines = [f"{manifest.rows:,} examples{parts}, {size:,} bytes, from {plain(manifest.source)}"]
    lines += aligned([headings, *map(_column_row, manifest.columns[:_COLUMNS_SHOWN])])
    if len(manifest.columns) > _COLUMNS_SHOWN:
        lines.append(f"… and {len(manifest.columns) - _COLUMNS_SHOWN} more")
    return "\n".join([*lines, *(f"note: {plain(note)}" for note in manifest.notes)])


def _column_row(column: Column) -> tuple[str, ...]:
    statistics = column.statistics
    kind = f"{column.dtype} {list(column.shape)}" if column.shape else column.dtype
    values = (statistics.least, statistics.most, statistics.mean, statistics.deviation)
    numbers = ("" if number is None or column.classes else f"{number:.4g}" for number in values)
    classes = ", ".join(name or "(empty)" for name in column.classes[:_CLASSES_SHOWN])
    suffix = f", … ({len(column.classes)})" if len(column.classes) > _CLASSES_SHOWN else ""
    return _cell(column.name), kind, *numbers, str(statistics.missing or ""), _cell(classes, 2 * _CELL_CHARS) + suffix


def first_rows(dataset: Dataset, count: int) -> list[tuple[str, ...]]:
    """Return the first `count` examples as table rows, with class names in place of class indices."""
    columns = dataset.columns().take(slice(count))
    column_names = list(columns)[:_COLUMNS_SHOWN]
    rows = [tuple(_cell(name) for name in column_names)]
    class_names = {name: columns.named(name, columns[name]) for name in column_names if name in columns.classes}
    for row in range(columns.rows):
        labels = {name: str(labels[row]) for name, labels in class_names.items()}
        rows.append(
            tuple(_cell(labels[name]) if name in labels else _format_value(columns[name][row]) for name in column_names)
        )
    return rows


def _format_value(value: Array) -> str:
    """Format a cell: a scalar in full, NaN as an empty string, and an array by its first few elements."""
    flat = as_numeric(value).reshape(-1)[: _NUMBERS_SHOWN + 1].tolist()
    if len(flat) == 1 and flat[0] != flat[0]:
        return ""
    text = " ".join(f"{number:.6g}" if isinstance(number, float) else str(number) for number in flat[:_NUMBERS_SHOWN])
    return f"{text} …" if len(flat) > _NUMBERS_SHOWN else text


def _cell(text: str, chars: int = _CELL_CHARS) -> str:
    text = plain(text)
    return text if len(text) <= chars else f"{text[: chars - 1]}…"
