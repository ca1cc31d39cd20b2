"""Datasets as files for other programs, some rows at a time. Classes get their names back."""

from __future__ import annotations

import csv
import itertools
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import IO, Any

import numpy as np

from ...executor.data.columns import Columns, blob
from ...executor.data.tensors import Array, as_numeric
from ...protocol.errors import LocalError
from .dataset import Dataset
from .manifest import Column
from .optional import import_arrow

_CSV_CELLS = 65_536  # that are Python objects at a time


def export(dataset: Dataset, path: Path) -> None:
    """Write `path`, whose ending says how. Raises LocalError when it exists, or cannot hold the dataset."""
    write = _WRITERS.get(path.suffix.lower())
    if write is None:
        raise LocalError("has an unknown file extension", field=str(path), fix=f"use {', '.join(_WRITERS)}")
    if path.exists():
        raise LocalError("already exists", field=str(path), fix="choose another file")
    beside = path.with_name(f".{path.name}.new")
    try:
        write(dataset, beside)
        beside.rename(path)
    except OSError as error:
        raise LocalError(f"cannot be written: {error.strerror}", field=str(path), fix="choose another file") from None
    finally:
        beside.unlink(missing_ok=True)


def _spoken(columns: Columns) -> dict[str, Array]:
    """Columns as others understand them: names for classes, and no types of ours."""
    return {
        name: columns.named(name, array) if name in columns.classes else as_numeric(array)
        for name, array in columns.items()
    }


def _write_csv(dataset: Dataset, path: Path) -> None:
    for column in dataset.manifest.columns:
        if column.shape:
            message = f"column {column.name!r} has examples of shape {list(column.shape)}, which CSV cannot store"
            raise LocalError(message, field=dataset.manifest.source, fix="use .npz or .parquet")
    with path.open("w", newline="", encoding="utf-8") as file:
        writer = csv.writer(file)
        writer.writerow(_as_text(column.name) for column in dataset.manifest.columns)
        for piece in dataset.pieces():
            for first in range(0, piece.rows, rows := max(1, _CSV_CELLS // len(piece))):
                spoken = _spoken(piece.take(slice(first, first + rows)))
                cells = (
                    map(_as_text, one.tolist()) if name in piece.classes else one.tolist()
                    for name, one in spoken.items()
                )
                writer.writerows(zip(*cells, strict=True))


def _as_text(text: str) -> str:
    """A spreadsheet would run a text that begins like a formula; an apostrophe keeps it text."""
    return f"'{text}" if text.lstrip().lstrip("'").startswith(("=", "+", "-", "@")) else text


def _write_npz(dataset: Dataset, path: Path) -> None:
    splits = dataset.manifest.splits if len(dataset.manifest.splits) > 1 else {"": (0, dataset.manifest.rows)}
    with zipfile.ZipFile(path, "w") as archive:
        for column, (part, (first, end)) in itertools.product(dataset.manifest.columns, splits.items()):
            name = f"{column.name}_{part}.npy" if part else f"{column.name}.npy"
            with archive.open(name, "w", force_zip64=True) as member:
                _write_npy(member, dataset, column, first, end)


def _write_npy(file: IO[bytes], dataset: Dataset, column: Column, first: int, end: int) -> None:
    """Rows of one column from `first` up to `end`."""
    begun = False
    at = 0
    for piece in dataset.pieces():
        rows = _spoken(piece)[column.name][max(0, first - at) : max(0, end - at)]
        at += piece.rows
        if len(rows) and not begun:
            kind = np.lib.format.dtype_to_descr(rows.dtype)
            header = {"descr": kind, "fortran_order": False, "shape": (end - first, *column.shape)}
            np.lib.format.write_array_header_1_0(file, header)
            begun = True
        file.write(np.ascontiguousarray(rows).tobytes())


def _write_safetensors(dataset: Dataset, path: Path) -> None:
    path.write_bytes(blob(dataset.columns()))


def _write_parquet(dataset: Dataset, path: Path) -> None:
    arrow = import_arrow(str(path))
    from pyarrow import parquet

    def table(piece: Columns) -> Any:
        return arrow.table({name: _nested(arrow, array) for name, array in _spoken(piece).items()})

    pieces: Iterator[Columns] = dataset.pieces()
    first = table(next(pieces))
    with parquet.ParquetWriter(path, first.schema) as writer:
        writer.write_table(first)
        for piece in pieces:
            writer.write_table(table(piece))


def _nested(arrow: Any, array: Array) -> Any:
    flat = arrow.array(array.reshape(-1))
    for side in reversed(array.shape[1:]):
        flat = arrow.FixedSizeListArray.from_arrays(flat, side)
    return flat


_WRITERS: dict[str, Callable[[Dataset, Path], None]] = {
    ".csv": _write_csv,
    ".npz": _write_npz,
    ".parquet": _write_parquet,
    ".safetensors": _write_safetensors,
}
